"""The server behind `raftq proxy`: forwards TCP ports to the leader, on a client's machine or as a sidecar.

- `server.py`: the start and the shutdown.
- `leader_choice.py`: decides from the agents' reports who the leader is. It does no I/O.
- `leader_watch.py`: collects these reports, and looks up the members' addresses.
- `running_time.py`: the clock for the agents' silence, which omits the proxy's own delays.
- `stalls.py`: holds back the traffic after the proxy has not run, until it knows the current leader.
- `forwarder.py`: connects the clients of one port to the leader, and closes the connections to a former leader.
- `dialer.py`: chooses the local ports of these connections.
- `relay.py`: copies bytes between two sockets, and passes on the ends of the streams.
- `idle_rules.py`: decides when to give up on a silent connection. `slots.py` applies it, and the connection limit.
- `memory_rules.py`: decides how the connections share the memory. `memory.py` applies it through `buffers.py`.
- `poller.py`, `sockets.py`: wait for sockets, and open and close them, on each operating system.
- `events.py`, `metrics.py`: the output, the metrics and the probes.
"""
