"""Routes traffic to the leader: the label, its hold, the bridge and the direct route."""
