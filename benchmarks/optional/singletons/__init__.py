"""Benchmarks of singletons: their failover, their wrapper's size, and the load that they put on the agents."""
