"""Benchmarks of the optional features, such as singletons, leader Services and the release of Kubernetes Leases."""
