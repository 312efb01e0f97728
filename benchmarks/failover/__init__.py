"""Benchmarks of how soon a new leader takes over, also compared with one replica, a Kubernetes Lease and Sentinel."""
