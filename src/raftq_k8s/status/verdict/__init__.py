"""Judges whether traffic reaches a working leader. This package reads no clock and does no I/O.

The HTTP API, the metrics and the command line gather the facts, and show the result unchanged.

- `facts.py`: the input.
- `traffic.py`: the verdict and its cause, which are the first line of `raftq status`, `raftq doctor`, the web UI and
  the Overview dashboard. Start here.
- `problems.py`: the faults of the leader and of single Services, which `GET /v1/cluster` lists.
- `exclusions.py`: the members that are excluded because their volumes are old copies.
- `condition.py`: the verdict as the numbers of two metrics.
"""
