"""Benchmarks of raftq, including comparisons with etcd and PySyncObj. Run them with `python -m benchmarks`."""
