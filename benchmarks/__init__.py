"""Benchmarks of raftq, with one folder for each subject. `python -m benchmarks list` lists them."""
