"""Helm releases, workloads and faults on a real Kubernetes cluster."""
