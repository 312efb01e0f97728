"""The election coordinator (`Desk`), which decides which candidate may run a singleton, and for how long.

Candidates are wrappers (`raftq run --election NAME -- COMMAND`), and are not Raft members. They send their requests to
the Raft leader, whose coordinator decides according to the rules in `lease.py`. The coordinator does no I/O.
`election_controller.py` reads the Raft state and the log, commits the coordinator's proposals, and responds to the
candidates. The simulator and the tests drive the same coordinator with simulated environments.

 1. *A candidate joins the election and waits for an invitation.* The coordinator proposes the start of one candidate at
    a time. Once that start is in the log, it invites the candidate by sending it the fencing token. An invitation
    grants no running time, because it may be stale when it arrives. The program starts after the first successful
    renewal of the fencing token, and runs for as long as renewals allow. The candidate measures each lease on its own
    clock, from just before it sent the request.
 2. *An invitation is valid for 1 second.* After that, another candidate is invited and gets twice as long, and so on up
    to the default lease of 10 seconds. This keeps slow candidates from replacing each other indefinitely.
 3. *A program's exit is reported with its fencing token.* The report comes either from its wrapper, which holds the
    random key of that start, or from the next instance of its container. Such an instance is told the fencing token
    that is in the log, reports that token as stopped, and only then waits for an invitation. A late report carries an
    old token, so it does not affect a newer start. While neither reporter is present, the leader looks for the
    kubelet's record of the exit (`crashed_programs.py`).
 4. *Fencing tokens only increase*, across all elections of a cluster. If the log may have lost earlier starts, the
    first start derives its token from the wall clock, so that the token is higher than any that an earlier cluster can
    have issued.
 5. *A program that runs with `--on-outage keep`* has a lease of 31 years (`KEEPS_MS`). It therefore needs no special
    rules, but an operator may have to confirm its exit (`release`).
"""

from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

import msgspec

from raftq_k8s.programs.lease import LONGEST_LEASE, RaftView, ends_at, forgotten_until, granted_until
from raftq_k8s.raft.types import NEVER, NO_TERM, Instant, Milliseconds, Term
from raftq_k8s.state.commands import ElectionCommand, ElectionStarting, ElectionStopped
from raftq_k8s.state.elections import MAX_ELECTIONS, ElectionTable

MAX_WAITING: Final = 100
"""Maximum number of candidates that may wait in one election."""
INVITATION: Final[Milliseconds] = 1000.0
"""Time that an invited candidate has to send its first renewal."""
TOKENS_PER_TERM: Final = 1 << 20
TOKENS_PER_SECOND: Final = 1 << 20
USUAL_LEASE: Final[Milliseconds] = 10_000.0
"""Default lease of a singleton.

An operator can confirm a program's exit only after its wrapper was silent this long.
"""


class Refused(Exception):
    """The request was rejected and had no effect. The message gives the cause and the remedy."""


class ProofMissing(Exception):
    """A report that a program has exited carries neither the key nor the container of that start."""


class Candidate(msgspec.Struct, frozen=True):
    """A wrapper that takes part in a singleton's election."""

    key_digest: bytes
    """SHA-256 digest of the candidate's random key."""
    container: str
    """Identity of the candidate's container, or empty if a restart of that container would not prove the exit."""
    pod: str
    stops_within_ms: int


class Waiting(msgspec.Struct, frozen=True):
    candidate: Candidate
    began_at: float
    """Start time of the wrapper in seconds since the epoch, according to the clock of its machine."""
    since: Instant


class Invitation(msgspec.Struct, frozen=True):
    """Tells a candidate that its start is in the log, so that it may renew this fencing token."""

    token: int


class PreviousStart(msgspec.Struct, frozen=True):
    """Tells a candidate that the log still records a start by an earlier instance of its container.

    The fact that the candidate is running proves that the earlier instance has exited.
    """

    token: int


class Renewed(msgspec.Struct, frozen=True):
    """A successful renewal. The program may run for `lease_ms`, counted from before the request was sent."""

    lease_ms: Milliseconds
    is_first: bool
    """Whether this is the first renewal of this start that this leader has granted."""
    stop: bool = False
    """Whether the program should stop, because another candidate is to take over."""


class NotLeading(msgspec.Struct, frozen=True):
    """The result of a renewal on a member that is not the leader.

    The program keeps running on its current lease while its wrapper tries another member.
    """


class Lost(msgspec.Struct, frozen=True):
    """The result of a renewal for a start that is no longer the current one. The program must stop."""


Renewal: TypeAlias = Renewed | NotLeading | Lost


class Proposal(msgspec.Struct, frozen=True):
    """A command that must be committed in `term` or not at all.

    The leader of a later term has not observed the waiting times on which the decision was based.
    """

    command: ElectionCommand
    term: Term


class Move(msgspec.Struct, frozen=True):
    """A request to stop the program that has this fencing token, so that another candidate takes over."""

    token: int
    to: str | None
    """Pod that the operator chose to take over, or `None` for the next candidate."""
    is_told: bool = False
    """Whether the holder's wrapper has been told to stop the program."""


class Leadership(msgspec.Struct, frozen=True):
    """The coordinator's state for the latest term in which this member was the leader."""

    term: Term = NO_TERM
    elected_at: Instant = NEVER
    """Time at which the coordinator first saw this member lead in that term."""
    latest_token: int = 0
    """Highest fencing token that this member has proposed in that term."""
    may_lack_start: bool = False
    """Whether, when this member was elected, a program may have been running whose start is missing from the log."""


class Election(msgspec.Struct, frozen=True):
    """The current leader's in-memory state for one election, in addition to what the log records."""

    waiting: tuple[Waiting, ...] = ()
    started: int | None = None
    """Fencing token of the latest start that this leader has proposed.

    It is 0 if the leader has since proposed the exit of that start, and `None` if it has proposed nothing.
    """
    is_starting: bool = False
    """Whether the latest proposed start is still waiting to be committed or rejected."""
    invited_at: Instant = NEVER
    """Time at which the candidate of the latest start was first sent its fencing token."""
    in_vain: int = 0
    """Number of consecutive invitations that no candidate has accepted."""
    granted_at: Instant = NEVER
    """Time at which this leader last granted a renewal to the current start, even if an earlier leader proposed it."""
    move: Move | None = None
    last_pod: str | None = None
    """Pod in which the program last ran."""


_NEW: Final = Election()


class Desk:
    """The election coordinator of one member.

    Call `look` before each decision. The state of the log is passed to each method as `table`.
    """

    def __init__(self, vote_refusal_period: Milliseconds) -> None:
        """Create the coordinator.

        `vote_refusal_period` is the longest time for which a voter refuses to elect a new leader after it has heard
        from the current one.
        """
        self._vote_refusal_period = vote_refusal_period
        self.leadership = Leadership()
        self.elections: dict[str, Election] = {}

    def look(self, raft: RaftView) -> None:
        """Reset the state of the previous term if this member has become the leader of a new term."""
        if raft.leads and raft.term != self.leadership.term:
            self.leadership = Leadership(raft.term, raft.now, may_lack_start=raft.may_lack_start)
            self.elections = {
                name: Election(each.waiting, last_pod=each.last_pod)
                for name, each in self.elections.items()
                if each.waiting  # keep the waiting candidates, whose requests are still open
            }

    # ------------------------------------------------------------------------------------------------------- candidates

    def join(
        self, raft: RaftView, table: ElectionTable, name: str, candidate: Candidate, began_at: float
    ) -> Invitation | PreviousStart | None:
        """Return the candidate's invitation, or the previous start of its container, if the log records either.

        Otherwise add the candidate to the waiting list, where it stays until `leave`, and return `None`. Raise
        `Refused` if there are too many candidates or elections.
        """
        if (known := self._find_start(table, name, candidate)) is not None:
            self._note_invitation(raft, name, known)
            return known
        others = tuple(each for each in self._of(name).waiting if each.candidate.key_digest != candidate.key_digest)
        if len(others) >= MAX_WAITING:
            raise Refused(
                f"this election already has the maximum of {MAX_WAITING} waiting candidates: run fewer replicas"
            )
        if name not in table.holders and len(table.holders) >= MAX_ELECTIONS:
            raise Refused(
                f"this raftq cluster already runs the maximum of {MAX_ELECTIONS} singletons: use a second raftq cluster"
            )
        earlier = next((each for each in self._of(name).waiting if each not in others), None)
        since = raft.now if earlier is None else earlier.since
        self._change(name, waiting=(*others, Waiting(candidate, began_at, since)))
        return None

    def leave(self, name: str, key_digest: bytes) -> None:
        """Remove a candidate from the waiting list."""
        left = tuple(each for each in self._of(name).waiting if each.candidate.key_digest != key_digest)
        if name in self.elections:
            self._change(name, waiting=left)

    def answers(self, raft: RaftView, table: ElectionTable, name: str) -> Mapping[bytes, Invitation | PreviousStart]:
        """Remove the candidates whose wait is over from the waiting list, and return their answers by key digest."""
        keys = {each.candidate.key_digest: each.candidate for each in self._of(name).waiting}
        found = {key: known for key, each in keys.items() if (known := self._find_start(table, name, each)) is not None}
        for key, known in found.items():
            self.leave(name, key)
            self._note_invitation(raft, name, known)
        return found

    def _note_invitation(self, raft: RaftView, name: str, known: Invitation | PreviousStart) -> None:
        """Record when an invitation was first sent, so that repeated requests do not extend its validity."""
        if isinstance(known, Invitation) and self._of(name).invited_at == NEVER:
            self._change(name, invited_at=raft.now)

    def _find_start(self, table: ElectionTable, name: str, candidate: Candidate) -> Invitation | PreviousStart | None:
        holder = table.holders.get(name)
        if holder is None:
            return None
        if holder.key_digest == candidate.key_digest:
            return Invitation(holder.token) if self._grants(name, holder) else None
        is_same_container = candidate.container != "" and holder.container == candidate.container
        return PreviousStart(holder.token) if is_same_container else None

    # ----------------------------------------------------------------------------------------------------------- starts

    def next_start(
        self, raft: RaftView, table: ElectionTable, name: str, time_of_day: int
    ) -> Proposal | Instant | None:
        """Propose the next program start, or return the time at which to try again.

        Return `None` if no candidate is waiting, the previous start is not `settled` yet, or this member is not the
        leader. `time_of_day` is in seconds since the epoch.
        """
        election = self._of(name)
        chosen = next_candidate(election.waiting, election.last_pod, election.move.to if election.move else None)
        if chosen is None or election.is_starting or not raft.leads:
            return None
        candidate = chosen.candidate
        at = self.may_start_at(raft, table, name, candidate.stops_within_ms)
        if raft.now < at:
            return at
        token = max(table.latest_token, self.leadership.latest_token) + 1
        if raft.may_lack_start:
            # The latest token in the log may come from a clock that was ahead, and the log may lack later tokens.
            token = max(token + TOKENS_PER_TERM, raft.term * TOKENS_PER_TERM, time_of_day * TOKENS_PER_SECOND)
        self.leadership = msgspec.structs.replace(self.leadership, latest_token=token)
        self._change(
            name,
            started=token,
            is_starting=True,
            invited_at=NEVER,
            in_vain=election.in_vain + int(election.invited_at > election.granted_at),
            granted_at=NEVER,
        )
        where = candidate.container, candidate.pod, candidate.stops_within_ms, candidate.key_digest
        return Proposal(ElectionStarting(name, token, raft.term, *where, time_of_day), raft.term)

    def settled(self, name: str, start: Proposal) -> None:
        """Record that a proposed start is no longer pending: it was committed, it failed, or its outcome is unknown."""
        if start.term == self.leadership.term:
            self._change(name, is_starting=False)

    def may_start_at(
        self, raft: RaftView, table: ElectionTable, name: str, next_lease: Milliseconds = USUAL_LEASE
    ) -> Instant:
        """Return the earliest time at which the next start may be proposed, provided that the log does not change.

        `next_lease` is the lease of that next start. In a new cluster, a program that is missing from the log is
        assumed to have that lease too, unless it is shorter than the default lease or never expires. In those cases the
        default lease is assumed.
        """
        elected_at, forgotten = self.leadership.elected_at, NEVER
        if self.leadership.may_lack_start:
            probable = next_lease if USUAL_LEASE < next_lease <= LONGEST_LEASE else USUAL_LEASE
            forgotten = forgotten_until(raft, elected_at, LONGEST_LEASE, in_new_cluster=probable)
        holder, election = table.holders.get(name), self._of(name)
        if holder is None:
            return forgotten
        may_be_granted_by_others = holder.term != self.leadership.term
        ended = ends_at(holder.stops_within_ms, elected_at if may_be_granted_by_others else NEVER, election.granted_at)
        patience = min(INVITATION * 2.0 ** min(election.in_vain, 16), USUAL_LEASE)
        return max(forgotten, ended, election.invited_at + patience)

    def _grants(self, name: str, holder: ElectionStarting) -> bool:
        """Return whether this leader may grant time to the start that the log records (rule 3 in `lease.py`)."""
        return self._of(name).started in (None, holder.token)

    # ---------------------------------------------------------------------------------------------------------- holders

    def renew(self, raft: RaftView, table: ElectionTable, name: str, token: int, key_digest: bytes) -> Renewal:
        if not raft.leads:
            return NotLeading()
        holder, election = table.holders.get(name), self._of(name)
        if holder is None or (holder.token, holder.key_digest) != (token, key_digest) or not self._grants(name, holder):
            return Lost()
        move = election.move if election.move is not None and election.move.token == token else None
        self._change(
            name,
            granted_at=raft.now,
            in_vain=0,
            last_pod=holder.pod,
            move=move and msgspec.structs.replace(move, is_told=True),
        )
        lease_ms = granted_until(raft, self._vote_refusal_period, holder.stops_within_ms) - raft.now
        return Renewed(lease_ms, is_first=election.granted_at == NEVER, stop=move is not None)

    def may_wait(self, table: ElectionTable, name: str, token: int) -> bool:
        """Return whether the response to a renewal may be delayed, because there is no news for the wrapper."""
        holder, move = table.holders.get(name), self._of(name).move
        is_told = move is None or move.token != token or move.is_told
        return holder is not None and holder.token == token and self._grants(name, holder) and is_told

    def end(
        self, raft: RaftView, table: ElectionTable, name: str, token: int, *, key_digest: bytes | None, container: str
    ) -> Proposal | None:
        """Propose recording a reported exit. Return `None` if the reported start is no longer the current one.

        Raise `ProofMissing` if neither the key nor the container matches that start.
        """
        holder = table.holders.get(name)
        if holder is None or holder.token != token:
            return None
        if key_digest != holder.key_digest and (container == "" or container != holder.container):
            raise ProofMissing
        return self._propose_end(raft, holder)

    def _propose_end(self, raft: RaftView, holder: ElectionStarting) -> Proposal:
        started = 0 if self._grants(holder.election, holder) else self._of(holder.election).started
        self._change(holder.election, started=started, last_pod=holder.pod)
        return Proposal(ElectionStopped(holder.election, holder.token), raft.term)

    # --------------------------------------------------------------------------------------------------------- clean-up

    def has_ended(self, raft: RaftView, table: ElectionTable, name: str) -> bool:
        """Return whether the holder's lease has expired without an exit report, and no candidate is waiting."""
        election = self._of(name)
        is_wanted = bool(election.waiting) or election.is_starting
        return name in table.holders and not is_wanted and self.may_start_at(raft, table, name) <= raft.now

    def forget(self, raft: RaftView, table: ElectionTable, name: str) -> Proposal | None:
        """Propose recording the exit of a program for which `has_ended` is true.

        Return `None` if the program may still be running or this member is not the leader. Delete the election if it
        has no holder and no candidates.
        """
        if name in table.holders:
            can_end = raft.leads and self.has_ended(raft, table, name)
            return self._propose_end(raft, table.holders[name]) if can_end else None
        if name in self.elections and not self._of(name).waiting and not self._of(name).is_starting:
            del self.elections[name]
        return None

    # -------------------------------------------------------------------------------------------------------- operators

    def move(self, table: ElectionTable, name: str, to: str | None) -> int | None:
        """Request that the program stops and another candidate takes over, in the pod `to` if that is given.

        Return the fencing token of the program that must stop, or `None` if it already runs in `to`. Raise `Refused` if
        no program is running or no suitable candidate is waiting.
        """
        holder = table.holders.get(name)
        if holder is None:
            raise Refused("this singleton is not running, so it cannot be moved")
        if holder.pod == to:  # a client may repeat its request
            return None
        pods = sorted(each.candidate.pod for each in self._of(name).waiting)
        if not pods or (to is not None and to not in pods):
            waiting = (
                f"it is not a standby (the standbys are {', '.join(pods)})" if pods else "this election has no standby"
            )
            raise Refused(f"cannot move the singleton to {to or 'another pod'}: {waiting}")
        self._change(name, move=Move(holder.token, to))
        return holder.token

    def has_moved(self, table: ElectionTable, name: str, token: int) -> bool:
        """Return whether a newer start has replaced the start `token`, and has received its first renewal."""
        holder = table.holders.get(name)
        return holder is not None and holder.token != token and self._of(name).move is None

    def release(self, raft: RaftView, table: ElectionTable, name: str) -> Proposal:
        """Propose recording the exit of a program with `--on-outage keep`, which an operator has confirmed.

        Raise `Refused` if there is no holder, if its lease expires on its own, or if it was heard from recently.
        """
        holder = table.holders.get(name)
        if holder is None:
            raise Refused("this singleton is not running, so its election does not need to be released")
        if holder.stops_within_ms <= LONGEST_LEASE:
            raise Refused(
                "this election does not need to be released: the singleton does not use --on-outage keep, so its "
                f"lease expires {holder.stops_within_ms / 1000:g} s after the last renewal"
            )
        silent_ms = self.silent_ms(raft, name)
        if silent_ms < USUAL_LEASE:
            raise Refused(
                f"{holder.pod} may still be running the program: its last heartbeat, or the last change of Raft "
                f"leader, was {silent_ms / 1000:.0f} s ago. Try again when it has been silent for "
                f"{USUAL_LEASE / 1000:.0f} s"
            )
        return self._propose_end(raft, holder)

    def silent_ms(self, raft: RaftView, name: str) -> Milliseconds:
        """Return the time since this leader last renewed the program's lease, or else since it was elected."""
        return raft.now - max(self.leadership.elected_at, self._of(name).granted_at)

    def _of(self, name: str) -> Election:
        return self.elections.get(name, _NEW)

    def _change(self, name: str, **changes: object) -> None:
        self.elections[name] = msgspec.structs.replace(self._of(name), **changes)


def next_candidate(waiting: Iterable[Waiting], last_pod: str | None, wanted_pod: str | None = None) -> Waiting | None:
    """Return the candidate that should run the program next, or `None` if no candidate is waiting.

    The criteria are, in order of priority:

    1. Prefer the pod that an operator chose (`wanted_pod`).
    2. Avoid the pod in which the program last ran (`last_pod`), because it crashed there or was moved from there.
    3. Prefer the newest workload (ReplicaSet), so that a rollout moves the program only once, to a pod that will stay.
    4. Prefer the candidate that has waited longest.
    """
    everyone = tuple(waiting)
    began_at: dict[str, float] = {}
    for each in everyone:  # use the oldest wrapper, so that a container restart does not make a workload look new
        workload = _workload(each)
        began_at[workload] = min(each.began_at, began_at.get(workload, each.began_at))
    return min(
        everyone,
        key=lambda each: (
            each.candidate.pod != wanted_pod,
            each.candidate.pod == last_pod,
            -began_at[_workload(each)],
            each.since,
        ),
        default=None,
    )


def _workload(waiting: Waiting) -> str:
    return waiting.candidate.pod.rpartition("-")[0]
