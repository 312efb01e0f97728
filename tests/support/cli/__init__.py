"""Fake Kubernetes objects and servers for tests of the command line."""
