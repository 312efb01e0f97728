"""The command `raftq proxy`. The server itself is in `raftq_k8s.proxy`."""
