"""Decides how traffic reaches the pods: their ports, the leader's Services, and the NetworkPolicy."""
