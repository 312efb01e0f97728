"""The server behind `raftq proxy`: forwards TCP ports to the leader, on a client's machine or as a sidecar.

Start with `server.py`. The decisions are in `leader_choice.py`, `idle_rules.py` and `memory_rules.py`, without I/O.
"""
