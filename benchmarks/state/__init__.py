"""Benchmarks of the replicated document, and of a service that keeps its state there."""
