"""`raftq sidecar`, a filter that adds the agent to a StatefulSet's manifests. Only `command.py` does I/O."""
