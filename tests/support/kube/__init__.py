"""A fake Kubernetes API, and helpers for tests of the controllers."""
