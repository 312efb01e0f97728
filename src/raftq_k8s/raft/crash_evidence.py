"""Crash evidence: a leader is replaced immediately if there is evidence that its process has exited.

A voter refuses votes for a while after it last heard from a leader (`lease`), because the network may be the cause of
the silence. Most leaders fail because their process crashes, though, and then the kernel provides evidence: the
connection closes, and a new connection to the address at which this very process answered before is refused. It is also
evidence if a later process on the same volume was accepted. The caller decides whether the network shows a crash. This
module decides which vote refusal periods the evidence cancels:

- Evidence about a process cancels only the refusal period that began with an append from exactly that process. Periods
  that earlier leaders began continue, and so does the period after this voter's own start.
- A voter with `lease_reads` ignores evidence. It tells the leader that its refusals are *firm*, and the leader lease
  counts only firm refusals. So members may differ in that setting.
- Evidence can be false, because a firewall or a restarted service mesh proxy also refuses connections. If this voter
  hears from the process again, it counts the false evidence, and ignores evidence about that process from then on.
  False evidence at a minority of the voters elects nobody, because the others refuse their votes. At a majority, it
  costs one election, and the old leader may consider itself the leader for up to one more vote refusal period.

Only the leader lease depends on refusal periods for its safety. Votes, commits, linearizable reads, sessions, the
application lease and the label protocol do not.
"""

from raftq_k8s.raft.membership import Identity
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Instant


def on_leader_contact(state: RaftState, process: Identity) -> None:
    """Record that the leader `process` is alive, and discard any earlier report that a leader has crashed.

    Call this before the leader's message extends `state.refuse_votes_until`.
    """
    evidence = state.crash_evidence
    if evidence.heard is not process:  # a cheap check for the usual case
        if evidence.heard is None or not evidence.heard.is_same_process(process):
            evidence.earlier_refusals_until = state.refuse_votes_until
        evidence.heard = process
    if evidence.crashed is not None:
        if evidence.crashed.is_same_process(process):
            state.count_ignored("false-crash-evidence")
            evidence.wrongly_suspected[process.member] = process
        evidence.crashed = None


def accept(state: RaftState, process: Identity, now: Instant) -> bool:
    """Let this node vote early, because the leader `process` has crashed. Return `False` if the report is ignored."""
    evidence = state.crash_evidence
    suspected = evidence.wrongly_suspected.get(process.member)
    if (
        state.config.lease_reads
        or now >= state.refuse_votes_until
        or isinstance(state.role, Leader)
        or evidence.heard is None
        or not evidence.heard.is_same_process(process)
        or (suspected is not None and suspected.is_same_process(process))
    ):
        return False
    state.refuse_votes_until = min(state.refuse_votes_until, evidence.earlier_refusals_until)
    evidence.crashed, evidence.known_at = process, now
    return True


def is_recent(state: RaftState, now: Instant) -> bool:
    """Return whether this node learned of a leader crash less than one maximum election timeout ago.

    During that time, failed elections are retried sooner than usual.
    """
    return now < state.crash_evidence.known_at + state.config.maximum_election_timeout
