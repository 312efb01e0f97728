"""`raftq demo`, and the local cluster of agents that it shares with the tests and benchmarks."""
