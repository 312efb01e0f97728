"""Benchmarks of what the clients of a Service see while the leader changes. They run on Kubernetes."""
