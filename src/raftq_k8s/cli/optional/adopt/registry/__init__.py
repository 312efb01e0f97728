"""Reads an image's configuration from its registry, by the OCI distribution specification."""
