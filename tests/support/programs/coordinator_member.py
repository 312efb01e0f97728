"""A member with the real election coordinator, and candidates for it."""

from copy import replace

from raftq_k8s.features.lease import RaftView
from raftq_k8s.features.singletons.coordinator import ElectionCoordinator, Grant, Renewed, SingletonCandidate
from raftq_k8s.raft.types import Index, Term
from raftq_k8s.state.elections import ElectionsSnapshot, ElectionTable

REFUSAL = 1000.0
LEASE = 10_000
FOREVER = 10**12
ORDERS, MAIL = "shop/orders", "shop/mail"
ANNA = SingletonCandidate(b"anna", "uid-a/main", "orders-1-a", LEASE)
BERT = SingletonCandidate(b"bert", "uid-b/main", "orders-1-b", LEASE)
CARL = SingletonCandidate(b"carl", "uid-c/main", "orders-1-c", LEASE)


class Member:
    """The coordinator of one member, and what it has applied."""

    def __init__(self, table=None):
        self.coordinator = ElectionCoordinator(REFUSAL)
        self.table = table or ElectionTable(ElectionsSnapshot(7, 1))
        self.raft = RaftView(now=0.0, term=Term(1), leads=False, quorum_until=0.0)

    def lead(self, term, now=0.0, first_term=1):
        known = Term(first_term), Term(self.table.latest_term)
        self.raft = RaftView(now, Term(term), True, now + REFUSAL, *known)
        self.coordinator.observe(self.raft)
        return self

    def at(self, now):
        self.raft = replace(self.raft, now=now, quorum_until=now + REFUSAL)
        return self

    def join(self, candidate, election=ORDERS):
        return self.coordinator.join(self.raft, self.table, election, candidate, 0.0)

    def propose(self, election=ORDERS, time_of_day=0):
        return self.coordinator.next_start(self.raft, self.table, election, time_of_day)

    def commit(self, proposal):
        self.table.apply(Index(1), proposal.command)
        self.raft = replace(self.raft, latest_start=Term(self.table.latest_term))
        self.coordinator.settled(proposal.command.election, proposal)

    def start(self, candidate=ANNA, election=ORDERS):
        """Give the candidate a grant, without a renewal of its fencing token."""
        assert self.join(candidate, election) is None
        start = self.propose(election)
        self.commit(start)
        answers = self.coordinator.answers(self.raft, self.table, election)
        assert answers == {candidate.key_digest: Grant(start.command.token)}
        return start.command.token

    def renew(self, token, key=b"anna"):
        return self.coordinator.renew(self.raft, self.table, ORDERS, token, key)

    def run(self, candidate=ANNA):
        token = self.start(candidate)
        assert isinstance(self.renew(token, candidate.key_digest), Renewed)
        return token

    def may_start_at(self):
        return self.coordinator.may_start_at(self.raft, self.table, ORDERS)

    def end(self, token, key=None, container=""):
        return self.coordinator.end(self.raft, self.table, ORDERS, token, key_digest=key, container=container)
