"""Real agents as processes on this machine, and the faults that tests cause in them."""
