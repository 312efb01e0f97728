"""Authenticates pods by their service account tokens."""
