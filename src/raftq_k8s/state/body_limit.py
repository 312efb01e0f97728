"""The limit of a request's body, which the settings and the HTTP API share."""

MAX_BODY_LIMIT_BYTES = 2 << 20
"""Highest allowed value of the setting `body_limit_bytes`. It is also the body limit of `POST /v1/upload`."""
