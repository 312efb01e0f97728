"""Implements leader Services. A leader Service sends all new connections to one healthy pod of a workload."""
