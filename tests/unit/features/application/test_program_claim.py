"""Tests of which program `ProgramClaim` allows to run, one request at a time."""

import pytest

from raftq_k8s.features.application.program_claim import ProgramClaim, ProgramIdentity
from raftq_k8s.features.lease import LeaseDeadlines

LEASE = LeaseDeadlines(7, 4500.0, 9000.0)
FIRST, SECOND = ProgramIdentity("first"), ProgramIdentity("second")
ANYONE = ProgramIdentity()


def asks(claim, program, now, lease=LEASE):
    """Send a request from the program, and return whether it is told to run."""
    if claim.admits(program, now):
        claim.told(lease)
        return True
    return False


@pytest.fixture
def claim():
    """Return a claim that admitted FIRST at time 0."""
    claim = ProgramClaim()
    assert asks(claim, FIRST, 0.0)
    return claim


@pytest.mark.parametrize("other", [SECOND, ANYONE])
def test_second_program_waits_for_the_end_of_the_first(claim, other):
    assert not asks(claim, other, 100_000.0)
    assert asks(claim, FIRST, 100_000.0)
    claim.ended()
    assert asks(claim, other, 200_000.0)


def test_only_the_program_that_runs_reports_its_end(claim):
    assert [claim.belongs_to(program) for program in (FIRST, SECOND, ANYONE)] == [True, False, False]


@pytest.mark.parametrize(
    ("former", "later", "is_witness"),
    [
        (("uid/worker", 1.0), ("uid/worker", 2.0), True),
        (("uid/worker", 2.0), ("uid/worker", 1.0), False),  # a late request of an earlier instance
        (("uid/worker", 1.0), ("uid/worker", 1.0), False),  # another start in the same instance
        (("uid/worker", 1.0), ("uid/other", 2.0), False),
        (("", 1.0), ("", 2.0), False),
    ],
)
def test_next_instance_of_the_container_is_a_witness(former, later, is_witness):
    claim = ProgramClaim()
    asks(claim, ProgramIdentity("first", *former), 0.0)
    assert claim.is_replaced_by(ProgramIdentity("second", *later)) is is_witness


def test_program_is_silent_once_it_has_begun_to_stop(claim):
    assert not claim.is_silent(4499.0)
    assert claim.is_silent(4500.0)
    asks(claim, FIRST, 4600.0, LeaseDeadlines(7, 5000.0, 9500.0))
    assert not claim.is_silent(4700.0)


def test_program_that_is_gone_before_it_was_told_to_run_is_silent():
    claim = ProgramClaim()
    assert claim.admits(FIRST, 0.0)
    assert not claim.admits(SECOND, 2999.0)
    assert not claim.is_silent(2999.0)
    assert claim.is_silent(3000.0)


def test_program_is_not_silent_because_an_earlier_one_was():
    claim = ProgramClaim()
    asks(claim, ANYONE, 0.0)
    assert claim.admits(FIRST, 9000.0)
    assert not claim.is_silent(9000.0)


def test_programs_that_are_gone_are_not_waited_for(claim):
    claim.ended()
    claim.begin(100_000.0)
    assert not claim.is_silent(102_999.0)
    assert claim.is_silent(103_000.0)
    asks(claim, ANYONE, 103_000.0)
    assert not claim.is_silent(200_000.0)


def test_first_program_is_waited_for():
    assert not ProgramClaim().is_silent(1e9)


def test_lease_ends_with_what_the_program_was_told(claim):
    assert claim.ends_by(20_000.0) == 9000.0


def test_program_without_a_key_may_be_silent():
    claim = ProgramClaim()
    asks(claim, ANYONE, 0.0)
    assert not claim.is_silent(1e9)
    assert claim.ends_by(20_000.0) == 20_000.0


def test_who_only_looks_gives_way_to_a_program():
    claim = ProgramClaim()
    assert asks(claim, ANYONE, 0.0)
    assert not asks(claim, FIRST, 100.0)  # it may have started something
    assert not asks(claim, ANYONE, 200.0)
    assert not asks(claim, FIRST, 8999.0)
    assert asks(claim, FIRST, 9000.0)


def test_promoted_program_without_a_key_stays():
    claim = ProgramClaim()
    asks(claim, ANYONE, 0.0)
    claim.promoted()
    assert not asks(claim, FIRST, 100_000.0)
    assert asks(claim, ANYONE, 100_000.0)


def test_promotion_ends_with_the_program():
    claim = ProgramClaim()
    asks(claim, ANYONE, 0.0)
    claim.promoted()
    claim.ended()
    assert asks(claim, ANYONE, 0.0)
    assert asks(claim, FIRST, 9000.0)
