"""`make bench-failover`: what a client sees when the leader changes, with raftq and with a Kubernetes Lease.

It uses only the Kubernetes API, so it runs on any cluster. docs/benchmarks.md describes the method.

- `__main__` has the options, and `report` the result and its table.
- `installation` creates the contenders and the client pod. `in_pods/` has the programs that they run.
- `client` talks to the client pod, `contender` observes one contender, and `events` runs the rounds.
- `outcomes` turns the client's records into figures.
"""
