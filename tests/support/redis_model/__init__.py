"""A seeded model of `examples/redis_replicas`, which runs the keeper's real rules and Redis commands.

- `server.py` imitates the replication of Redis.
- `pods.py` imitates the keeper's loop, the agents and the network.
- `promise.py` judges by what the clients were told, and never reads a keeper's state.
- `scenarios.py` injects the faults.
"""
