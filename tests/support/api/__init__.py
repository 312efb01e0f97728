"""Fakes for tests of the HTTP API and of its client."""
