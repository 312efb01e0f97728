"""Makes the Redis in the leader's pod the primary, and the others its replicas.

- `rules.py` decides, and has no I/O. Start there.
- `redis.py` carries the decisions out. Replace it to keep another program.
- `members.py` asks the agent who leads, and the other keepers for their reports.
- `__main__.py` connects these parts in a loop.
"""
