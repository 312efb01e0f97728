"""Benchmarks of `raftq proxy`: its speed, its limits, and its connections while the leader changes."""
