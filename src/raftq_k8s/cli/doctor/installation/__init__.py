"""Diagnoses why the pods of a raftq Helm release do not become ready, using only the Kubernetes API."""
