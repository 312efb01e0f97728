"""`raftq sidecar`, a filter that adds the agent to manifests. Only `command.py` and `helm_plugin.py` do I/O."""
