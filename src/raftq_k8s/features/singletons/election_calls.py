"""The requests of candidates after authentication, and the Raft leader's replies.

The agent that receives a candidate's HTTP request turns it into one of these calls. A follower sends the call to the
leader (`election_relay.py`), so the types are part of the format of the members' messages. A call contains the digest
of the candidate's key, but not the key itself, and no API token or service account token.
"""

from typing import TypeAlias

import msgspec

from raftq_k8s.features.singletons.coordinator import Grant, NotRaftLeader, PreviousStart, Renewed, SingletonCandidate
from raftq_k8s.features.singletons.election_controller import Elections, NotServing
from raftq_k8s.features.singletons.trials import TrialReport, Trials, outcome_of
from raftq_k8s.raft.types import Milliseconds
from raftq_k8s.status.elections import Outcome


class JoinCall(msgspec.Struct, frozen=True, tag="join"):
    election: str
    candidate: SingletonCandidate
    began_at: float
    hold_ms: Milliseconds


class RenewCall(msgspec.Struct, frozen=True, omit_defaults=True, tag="renew"):
    election: str
    token: int
    key_digest: bytes
    version: str
    """Version of raftq that the candidate runs."""
    hold_ms: Milliseconds
    report: TrialReport | None = None


class StopCall(msgspec.Struct, frozen=True, omit_defaults=True, tag="stopped"):
    election: str
    token: int
    key_digest: bytes | None
    container: str
    failed: bool = False


Call: TypeAlias = JoinCall | RenewCall | StopCall


class Reply(msgspec.Struct, frozen=True, omit_defaults=True, tag="reply"):
    """The leader's reply to a call. The fields mean the same as in the HTTP responses (`api.py`)."""

    token: int | None = None
    previous: int | None = None
    problem: str | None = None
    lease_ms: Milliseconds | None = None
    stop: bool = False
    trials: Trials = ()
    outcome: Outcome | None = None


async def carry_out(elections: Elections, call: Call) -> Reply:
    """Serve `call` on this member. May raise `NotServing`, `Refused`, `LimitReached` or one of `COMMIT_ERRORS`."""
    match call:
        case JoinCall(name, candidate, began_at, hold_ms):
            match await elections.join(name, candidate, began_at=began_at, hold_s=hold_ms / 1000):
                case Grant(token):
                    reply = Reply(token=token)
                case PreviousStart(token):
                    reply = Reply(previous=token)
                case None:
                    reply = Reply(problem=elections.find_conflict(name))
            return _with_trials(reply, elections.trials(name), candidate.pod)
        case RenewCall(name, token, key_digest, version, hold_ms, report):
            renewal = await elections.renew(name, token, key_digest, hold_ms / 1000, version, report)
            if isinstance(renewal, NotRaftLeader):
                raise NotServing
            if not isinstance(renewal, Renewed):
                return Reply()
            reply = Reply(lease_ms=renewal.lease_ms, stop=renewal.stop)
            return _with_trials(reply, elections.trials(name), elections.holder_of(name).pod)
        case StopCall(name, token, key_digest, container, failed):
            await elections.report_stopped(name, token, key_digest=key_digest, container=container, failed=failed)
            return Reply()


def _with_trials(reply: Reply, trials: Trials, pod: str) -> Reply:
    return msgspec.structs.replace(reply, trials=trials, outcome=outcome_of(trials, pod))
