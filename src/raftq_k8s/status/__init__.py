"""The result types that the HTTP API, the Python client and the CLI share."""
