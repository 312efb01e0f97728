"""Mutations: deliberate bugs that test whether the simulator detects real bugs.

Each mutation is a patch that applies only inside a `with` block. The mutations are not part of the raftq package, so no
setting can enable one in production.
"""

from simulator.mutations import (
    client_requests,
    documents,
    earlier_terms,
    elections,
    membership,
    programs,
    replication,
    snapshots,
)
from simulator.mutations.registry import MUTATIONS, Mutation, apply_mutation

__all__ = [
    "MUTATIONS",
    "Mutation",
    "apply_mutation",
    "client_requests",
    "documents",
    "earlier_terms",
    "elections",
    "membership",
    "programs",
    "replication",
    "snapshots",
]
