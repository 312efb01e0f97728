"""Timing rules for a program that must run in only one place at a time, and the proof that they are safe.

The *program* is either the application in a member's pod (`application_lease.py`) or a singleton, which is the COMMAND
of `raftq run --election` in any pod (`coordinator.py`). Its *holder* is that member in one particular location, or that
wrapper. A *start* is one run of the program. The following rules apply to both kinds of program:

 1. *A start is recorded in the Raft log before it happens.* The entry includes the program's lease: the time within
    which the program stops if it no longer hears from the leader. Only the Raft leader writes starts and exits. It does
    so in its own term, after it has applied the first entry of that term, so it knows all earlier entries.
 2. *The leader grants running time* (`granted_until`). Let `quorum_until` be the time at which its leadership expires
    if it receives no more messages, and let T be one vote refusal period before `quorum_until`. No newer leader was
    elected before T, because after T a quorum acknowledged a round of messages, or the first entry of the term, and
    each of those voters was still in this term. (A leadership transfer or a crash cuts refusal periods short, but does
    not change the order of each voter's messages.) The program may run until T plus 90% of its lease. The margin allows
    the rates of two clocks to differ by 10%.
 3. *The leader grants time only to the latest start that it has proposed for this program.* If it has proposed nothing
    for this program, it grants time to the start that is recorded in the log. The reason is that an entry which it has
    proposed may be committed at any moment.
 4. *The next start waits* until the log records no current start, or until the program's lease has expired (`ends_at`).
    The lease has expired one lease duration after this leader last granted time. If an earlier leader allowed the
    program to start, one lease duration must also have passed since this leader's election.
 5. *An exit is recorded when it is proved.* The proof is one of the following: a report from the holder that identifies
    the start; the next instance of the same container, which exists only after the exit (`wrapper/container.py`); the
    kubelet's record of the container's termination, which identifies the start (`program_end.py`); an operator's
    confirmation; or the expiry of a singleton's lease (rule 4). No observation of the network proves an exit, because
    proxies and firewalls also refuse connections to programs that are running.
 6. *The log may lack the start of a program that is still running* (`forgotten_until`). This can happen if the cluster
    was recovered from a lost quorum, restored from a backup, or reinstalled after the loss of all volumes. Until such a
    cluster has recorded a start of its own, its leader waits for any such program to stop, counting from its election.
 7. *A singleton's lease is counted from before its wrapper sent the request.* The leader grants the time after it has
    received that request, and the reply states a duration. Any delay on the way there or back therefore shortens the
    lease. This includes a follower that forwards the request (`election_relay.py`): it passes on one leader's reply to
    this very request, and never grants time or repeats a reply itself.

Proof that two starts never run at the same time. Let a and b be consecutive starts of one program in the log. The
leader of term u wrote b when rule 4 allowed it. If the exit of a was recorded, then a had exited (rule 5) and does not
run again. Otherwise, let v be the term of the leader that last granted time to a.

- v > u is impossible: that leader would have applied b, and would have granted nothing to a (rule 3).
- If v = u, the time was granted before b was written, and the leader waited for one lease duration after the grant.
- If v < u, the leader of u was not elected before the time T of that grant (rule 2). So a had stopped at most one
  lease duration after that election, and the leader of u waited for that long.

If the log has lost a, the holder of a was cut off before this cluster's first election, and the wait of rule 6 is
sufficient for the same reasons.

The proof concerns one cluster. A wrapper ignores the replies of any other cluster (see `wrapper/agent_choice.py`).

The proof makes two assumptions. First, clock rates differ by at most 10%. Second, something stops the program in time:
either the watchdog of `raftq run`, which fails only if the kernel freezes, or an application that checks `valid_until`.
If the watchdog is frozen, only the fencing token protects external systems. `Client.lead` follows the rules of a
wrapper, but has no watchdog, so its coroutine must end when it is cancelled (`client/lead/work_state.py`).

Each rule has tests that fail without it. `test_every_history.py` searches all orders of events within small bounds.
`test_election_histories.py` and `test_application_histories.py` run many long histories with clocks of different rates.
"""

from typing import Final

import msgspec

from raftq_k8s.node.serving_role import leads_for_sure
from raftq_k8s.node.status import NodeStatus
from raftq_k8s.raft.membership import BootstrapRecord
from raftq_k8s.raft.types import NEVER, NO_TERM, Instant, Milliseconds, Term

CLOCK_RATE_MARGIN: Final = 0.9
FIRST_TERM: Final = Term(1)
"""First term of a new cluster. A cluster that is known to replace an earlier one begins with a higher term."""
LONGEST_LEASE: Final = 60_000
"""Maximum value of `raftq run --lease`, in milliseconds.

A recovered or restored cluster waits at least this long for programs of the earlier cluster to stop (rule 6).
"""


class RaftView(msgspec.Struct, frozen=True):
    """A point-in-time view of this member's Raft state, as needed to grant leases to programs."""

    now: Instant
    """Time at which this view was taken. The clock is read first, so the other fields are at least this recent."""
    term: Term
    leads: bool
    """Whether this member is the leader, is in contact with a quorum, and has applied the first entry of its term."""
    quorum_until: Instant
    """Time at which the leadership expires if no more messages arrive. Undefined if this member is not the leader."""
    first_term: Term = FIRST_TERM
    """Term with which this cluster began. It is above 1 if the cluster is known to replace an earlier one."""
    latest_start: Term = NO_TERM
    """Latest term in which a program was started, according to the log."""

    @property
    def may_lack_start(self) -> bool:
        """Whether an earlier cluster may have left a program running that the log does not record (rule 6)."""
        return self.latest_start < self.first_term


class LeaseDeadlines(msgspec.Struct, frozen=True):
    """The deadlines of an application lease. If the lease is not renewed, the application is stopped at these times."""

    term: Term
    terminate_at: Instant
    """Time at which the application is asked to stop (SIGTERM), so that it can shut down gracefully."""
    kill_at: Instant
    """Time by which the application must have stopped."""


def view_raft(now: Instant, status: NodeStatus, record: BootstrapRecord | None, latest_start: int) -> RaftView:
    """Build a `RaftView` from the node's status.

    `now` must have been read before `status`. `record` is `None` before the cluster is bootstrapped. `latest_start` is
    the term of the latest program start, or 0 if there was none.
    """
    return RaftView(
        now,
        status.term,
        leads=leads_for_sure(status),
        quorum_until=now + status.quorum_left_ms,
        first_term=FIRST_TERM if record is None else record.first_term,
        latest_start=Term(latest_start),
    )


def granted_until(raft: RaftView, vote_refusal_period: Milliseconds, lease: Milliseconds) -> Instant:
    """Return the time at which a program's lease will expire if the Raft leader renews it now.

    The program may run until then, even if this member loses its leadership (rule 2). `vote_refusal_period` is how long
    a voter may refuse to elect a new leader after hearing from the current one.
    """
    nobody_elected_before = min(raft.now, raft.quorum_until - vote_refusal_period)
    return nobody_elected_before + CLOCK_RATE_MARGIN * lease


def ends_at(lease: Milliseconds, elected_at: Instant, granted_at: Instant = NEVER) -> Instant:
    """Return the time by which a program's lease has certainly expired (rule 4).

    `elected_at` is when this leader was elected, or `NEVER` if this leader itself allowed the program to start.
    `granted_at` is when this leader last renewed the lease.
    """
    return max(elected_at, granted_at) + lease


def forgotten_until(
    raft: RaftView, elected_at: Instant, longest: Milliseconds, in_new_cluster: Milliseconds
) -> Instant:
    """Return the earliest time at which a new cluster may start programs (rule 6).

    The wait begins at `elected_at`, when this leader was elected. It lasts `longest` in a cluster that is known to
    replace an earlier one, and `in_new_cluster` otherwise.
    """
    return elected_at + (longest if raft.first_term > FIRST_TERM else in_new_cluster)
