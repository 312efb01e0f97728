"""A member with the real desk of elections, and candidates for it."""

import msgspec

from raftq_k8s.programs.coordinator import Candidate, ElectionCoordinator, Grant, Renewed
from raftq_k8s.programs.lease import RaftView
from raftq_k8s.raft.types import Index, Term
from raftq_k8s.state.elections import ElectionsSnapshot, ElectionTable

REFUSAL = 1000.0
LEASE = 10_000
FOREVER = 10**12
ORDERS, MAIL = "shop/orders", "shop/mail"
ANNA = Candidate(b"anna", "uid-a/main", "orders-1-a", LEASE)
BERT = Candidate(b"bert", "uid-b/main", "orders-1-b", LEASE)
CARL = Candidate(b"carl", "uid-c/main", "orders-1-c", LEASE)


class Member:
    """The desk of one member, and what it has applied."""

    def __init__(self, table=None):
        self.desk = ElectionCoordinator(REFUSAL)
        self.table = table or ElectionTable(ElectionsSnapshot(7, 1))
        self.raft = RaftView(now=0.0, term=Term(1), leads=False, quorum_until=0.0)

    def lead(self, term, now=0.0, first_term=1):
        known = Term(first_term), Term(self.table.latest_term)
        self.raft = RaftView(now, Term(term), True, now + REFUSAL, *known)
        self.desk.look(self.raft)
        return self

    def at(self, now):
        self.raft = msgspec.structs.replace(self.raft, now=now, quorum_until=now + REFUSAL)
        return self

    def join(self, candidate, election=ORDERS):
        return self.desk.join(self.raft, self.table, election, candidate, 0.0)

    def propose(self, election=ORDERS, time_of_day=0):
        return self.desk.next_start(self.raft, self.table, election, time_of_day)

    def commit(self, proposal):
        self.table.apply(Index(1), proposal.command)
        self.raft = msgspec.structs.replace(self.raft, latest_start=Term(self.table.latest_term))
        self.desk.settled(proposal.command.election, proposal)

    def start(self, candidate=ANNA, election=ORDERS):
        """It is invited, and has not renewed its token yet."""
        assert self.join(candidate, election) is None
        start = self.propose(election)
        self.commit(start)
        invited = self.desk.answers(self.raft, self.table, election)
        assert invited == {candidate.key_digest: Grant(start.command.token)}
        return start.command.token

    def renew(self, token, key=b"anna"):
        return self.desk.renew(self.raft, self.table, ORDERS, token, key)

    def run(self, candidate=ANNA):
        token = self.start(candidate)
        assert isinstance(self.renew(token, candidate.key_digest), Renewed)
        return token

    def may_start_at(self):
        return self.desk.may_start_at(self.raft, self.table, ORDERS)

    def end(self, token, key=None, container=""):
        return self.desk.end(self.raft, self.table, ORDERS, token, key_digest=key, container=container)
