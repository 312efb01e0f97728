"""`make bench-failover`: what clients see with raftq, with one replica in a Deployment, and with a Kubernetes Lease.

It uses only the Kubernetes API, so it runs on any cluster. The method is in docs/design/benchmark-methods.md.

- `__main__` has the options, and `report` the result and its tables.
- `installation` creates the contenders and the client pod. `in_pods/` has the programs that they run.
- `client` talks to the client pod, and `contender` observes one contender.
- `events` lists all events, and has those that hit one contender. `shared_events` has those that hit all contenders at
  once, for which `placement` moves their serving pods to one node. `rounds` has the steps that all events share.
- `outcomes` turns the client's records into figures.
"""
