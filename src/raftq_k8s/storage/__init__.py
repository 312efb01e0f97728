"""Stable storage for a member's Raft state: its term, vote, log and snapshot."""
