"""Reaches the agents from outside Kubernetes, through the Kubernetes API."""
