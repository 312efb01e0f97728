"""Outcomes of commands as results or errors."""

from collections.abc import Callable

import pytest

from raftq_k8s.node import errors
from raftq_k8s.node.transport import ProposalOutcome, ProposalRejected, ProposalUnknown
from raftq_k8s.state.commands import (
    Applied,
    ReplyExpired,
    RevisionMismatch,
    SequenceConflict,
    SessionLimitReached,
    TimeAdvanced,
    UnknownSession,
)


@pytest.mark.parametrize(
    ("outcome", "error"),
    [
        pytest.param(ProposalRejected("overloaded"), errors.Overloaded, id="overloaded"),
        pytest.param(ProposalRejected("too-large"), errors.TooLarge, id="too-large"),
        pytest.param(ProposalRejected("full"), errors.VolumeFull, id="full"),
        pytest.param(ProposalRejected("malformed"), errors.BadMessage, id="malformed"),
        pytest.param(ProposalRejected("not-leader"), errors.NoLeader, id="not-leader"),
        pytest.param(ProposalRejected("no-leader"), errors.NoLeader, id="no-leader"),
        pytest.param(ProposalUnknown(), errors.OutcomeUnknown, id="unknown"),
        pytest.param(SessionLimitReached(4), errors.TooManySessions, id="session-limit"),
        pytest.param(UnknownSession(7), errors.SessionExpired, id="unknown-session"),
        pytest.param(ReplyExpired(9), errors.ReplyForgotten, id="reply-expired"),
        pytest.param(SequenceConflict(3), errors.SequenceReused, id="sequence-conflict"),
        pytest.param(TimeAdvanced(1, 0), errors.BadMessage, id="time-advanced"),
    ],
)
def test_failed_outcome_raises_with_advice(
    outcome: ProposalOutcome, error: type[Exception], snapshot: Callable[..., None]
) -> None:
    with pytest.raises(error) as raised:
        errors.result_of(outcome)
    snapshot(str(raised.value))


@pytest.mark.parametrize("result", [Applied(1, existed=True), RevisionMismatch(5, 4)])
def test_result_of_the_state_machine_is_returned(result: Applied | RevisionMismatch) -> None:
    assert errors.result_of(result) is result


def test_not_leader_names_the_leader(snapshot: Callable[..., None]) -> None:
    assert "raftq-1" in str(errors.NotLeader("raftq-1"))
    snapshot(str(errors.NotLeader(None)))
