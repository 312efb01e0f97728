"""The fault-injecting cluster: a real Kubernetes cluster with three nodes on one Linux machine.

README.md in this folder describes the commands and the modules. Tests and benchmarks use the cluster only through the
class `Faults` in `tests/support/cluster/cluster_faults.py`. This package needs only the standard library.
"""
