"""Benchmarks of the CPU time and memory that the agents and the consensus core need."""
