"""An ordinary rollout causes only warnings, and a stuck one causes errors."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor import command
from raftq_k8s.cli.doctor.installation.diagnosis import diagnose
from raftq_k8s.cli.doctor.installation.rollout import PATIENCE_S
from tests.support.cli.cluster_views import cluster
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    CREATED_AT,
    RUNNING,
    SHOP,
    claim,
    container,
    event,
    pod,
    ready_pod,
    seen,
    terminated,
    waiting,
)

CREATED = "2026-01-05T09:00:00Z"
OVERDUE_S = PATIENCE_S + 1
CREATING = waiting("ContainerCreating")
MOUNT = 'MountVolume.SetUp failed for volume "web" : '
NOT_REGISTERED = event("raftq-2", "FailedMount", f'{MOUNT}object "shop"/"web" not registered')
HEALTHY_LINE = '{"level": "INFO", "message": "following raftq-0 in term 403"}'


def last_pod(state, **fields):
    return pod(2, *(container(state, name, **fields) for name in ("agent", "raftq-proxy", "web")))


def after(age_s, *last, **others):
    """Diagnose two ready pods and the pod `last`, `age_s` seconds after the pods were created."""
    snapshot = seen([ready_pod(0), ready_pod(1), *last], replicas=3, **others)
    release = replace(snapshot.releases[0], read_at=CREATED_AT + age_s)
    return diagnose(replace(snapshot, releases=(release,)), SHOP)


def states(diagnosis):
    return [each.state for each in diagnosis.findings]


@pytest.mark.parametrize(
    ("age_s", "state"), [(10, Severity.WARNING), (OVERDUE_S, Severity.ERROR), (-OVERDUE_S, Severity.ERROR)]
)
def test_mount_error_is_reported_once_and_is_an_error_only_if_it_lasts(age_s, state):
    [found] = after(age_s, last_pod(CREATING), events=[NOT_REGISTERED]).findings
    assert (found.state, found.found.count("raftq-2"), "not registered" in found.found) == (state, 1, True)


def test_mount_error_is_over_when_the_kubelet_pulls_an_image():
    pulling = event("raftq-2", "Pulling", "Pulling image", "Normal", last="2026-01-05T09:00:06Z")
    [found] = after(OVERDUE_S, last_pod(CREATING), events=[NOT_REGISTERED, pulling]).findings
    assert "not registered" not in found.found


def test_missing_configmap_is_an_error_at_once():
    missing = event("raftq-2", "FailedMount", f'{MOUNT}configmap "web" not found')
    assert states(after(10, last_pod(CREATING), events=[missing])) == [Severity.ERROR]


@pytest.mark.parametrize("state", [BACK_OFF, RUNNING], ids=["waiting", "restarted"])
def test_crash_is_an_error_at_once(state):
    assert set(states(after(10, last_pod(state, last_state=terminated(1))))) == {Severity.ERROR}


@pytest.mark.parametrize(("age_s", "state"), [(10, Severity.WARNING), (OVERDUE_S, Severity.ERROR)])
def test_unready_containers_are_errors_only_if_that_lasts(age_s, state):
    assert set(states(after(age_s, last_pod(RUNNING)))) == {state}


@pytest.mark.parametrize("state", [RUNNING, terminated(137)], ids=["starting", "killed"])
def test_healthy_log_line_is_not_quoted_as_the_cause(state):
    [found] = after(10, pod(2, container(state)), logs={"raftq-2": HEALTHY_LINE}).findings
    assert "following" not in found.found


@pytest.mark.parametrize(("age_s", "state"), [(10, Severity.WARNING), (2 * PATIENCE_S, Severity.ERROR)])
def test_deleted_pod_may_be_missing_for_a_while(age_s, state):
    deleted = event("raftq", "SuccessfulDelete", "delete Pod raftq-2 in StatefulSet raftq successful", "Normal")
    assert states(after(age_s, events=[deleted])) == [state]


@pytest.mark.parametrize(("is_ready", "state"), [(False, Severity.ERROR), (True, Severity.WARNING)])
def test_container_that_keeps_exiting_is_reported_with_its_exit_code_while_it_runs(is_ready, state):
    restarted = pod(2, container(RUNNING, "web", last_state=terminated(42), ready=is_ready) | {"restartCount": 3})
    [found] = after(10, restarted).findings
    assert (found.state, "code 42" in found.found) == (state, True)
    assert "logs raftq-2 --previous --container web" in found.advice
    assert "container" not in [each.check for each in after(1000, restarted).findings]


@pytest.fixture
def voters(monkeypatch, closed_address):
    """Return a function that gives the state of the check `voters`, if Kubernetes is read with these results."""

    async def examine(*diagnoses, away=2, tolerates=0, last_seen_ms=10_000, fenced=None):
        members = {each: {"http_address": None} for each in range(3)}
        members[away] |= {"role": "away", "last_seen_ms": last_seen_ms, "fenced": fenced}
        view = cluster(by_member=members, tolerates=tolerates, version=None)
        monkeypatch.setattr(command, "diagnose_release", AsyncMock(side_effect=[*diagnoses, diagnoses[-1]]))
        monkeypatch.setattr(command, "fetch_view", AsyncMock(return_value=view))
        result = await command.examine([f"http://{closed_address}"], None, ())
        return next(each.state for each in result.findings if each.check == "voters")

    return examine


TERMINATING = pod(2, container(RUNNING), deletionTimestamp=CREATED)


@pytest.mark.parametrize("last", [TERMINATING, last_pod(CREATING)], ids=["terminating", "starting"])
@pytest.mark.parametrize(("age_s", "state"), [(10, Severity.WARNING), (OVERDUE_S, Severity.ERROR)])
async def test_voter_of_a_replaced_pod_is_an_error_only_if_it_is_overdue(voters, last, age_s, state):
    assert await voters(after(age_s, last)) is state


@pytest.mark.parametrize(
    "outage",
    [{"away": 1}, {"tolerates": -1}, {"fenced": "stale-process"}],
    ids=["another voter", "no quorum", "rejected volume"],
)
async def test_rollout_excuses_no_other_outage(voters, outage):
    assert await voters(after(10, TERMINATING), **outage) is Severity.ERROR


async def test_voter_of_a_pod_that_is_recreated_over_and_over_is_an_error(voters):
    assert await voters(after(10, last_pod(CREATING)), last_seen_ms=3_600_000) is Severity.ERROR


async def test_voter_of_a_new_pod_that_has_failed_is_an_error(voters):
    assert await voters(after(10, last_pod(terminated(1)))) is Severity.ERROR


async def test_voter_of_a_new_pod_whose_claim_cannot_bind_is_an_error(voters):
    assert await voters(after(10, last_pod(CREATING), claims=[claim(2, storageClassName="")])) is Severity.ERROR


async def test_pod_that_is_deleted_during_the_checks_causes_no_error(voters):
    assert await voters(after(10, ready_pod(2)), after(10, TERMINATING)) is Severity.WARNING


async def test_agent_of_a_replaced_pod_is_asked_last(monkeypatch):
    make_client = Mock(side_effect=InterruptedError)
    monkeypatch.setattr(command, "make_client", make_client)
    monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=after(10, TERMINATING)))
    with pytest.raises(InterruptedError):
        await command.examine(["http://raftq-2:7480", "http://raftq-0:7480"], None, ())
    assert make_client.call_args.args[0] == ["http://raftq-0:7480", "http://raftq-2:7480"]


async def test_unavailable_voter_in_a_ready_pod_is_an_error(voters):
    assert await voters(after(10, ready_pod(2))) is Severity.ERROR
