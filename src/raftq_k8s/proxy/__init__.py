"""The server behind `raftq proxy`: forwards TCP ports to the leader, on a client's machine or as a sidecar.

- `server.py`: the start and the shutdown.
- `leader_choice.py`: decides from the agents' reports who the leader is. It does no I/O.
- `leader_watch.py`: collects these reports, and looks up the members' addresses.
- `forwarder.py`: connects the clients of one port to the leader, and closes the connections to a former leader.
- `relay.py`: copies bytes between two sockets.
- `events.py`, `metrics.py`: the output, the metrics and the probes.
"""
