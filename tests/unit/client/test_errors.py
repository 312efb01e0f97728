import pickle

import pytest

from raftq_k8s.client import (
    ClientError,
    InvalidResponse,
    PreconditionFailed,
    ProblemDetails,
    RequestOutcomeUnknown,
    RequestRejected,
    Unavailable,
    Unreachable,
)


def test_problem_kind_is_empty_for_other_servers():
    assert ProblemDetails(type="urn:raftq:problem:no-leader").kind == "no-leader"
    assert ProblemDetails(type="about:blank").kind == ""


def test_failed_precondition_has_revision_and_position():
    error = PreconditionFailed("no", ProblemDetails(found=9, condition=1))
    assert (error.found, error.condition) == (9, 1)


@pytest.mark.parametrize("unknown", [RequestOutcomeUnknown, InvalidResponse])
def test_errors_of_executed_requests_are_not_errors_of_unexecuted_ones(unknown):
    """A caller that repeats after `Unreachable`, `Unavailable` or `RequestRejected` never repeats an executed write."""
    assert issubclass(unknown, ClientError)
    assert not issubclass(unknown, Unreachable | Unavailable | RequestRejected)


def test_rejection_keeps_its_details_when_it_is_pickled():
    error = pickle.loads(pickle.dumps(PreconditionFailed("changed", ProblemDetails(found=7))))
    assert (type(error), str(error), error.found) == (PreconditionFailed, "changed", 7)
