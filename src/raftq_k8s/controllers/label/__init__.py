"""Keeps the leader label on the pod of the Raft leader."""
