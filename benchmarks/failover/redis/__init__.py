"""Compares `examples/redis_replicas` with Sentinel and with a single Redis. `__main__` describes the benchmark."""
