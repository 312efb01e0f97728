"""All measurements of the project, and of etcd and PySyncObj in the same run: `python -m benchmarks`."""
