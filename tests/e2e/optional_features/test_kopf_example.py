"""The operator of `examples/kopf_operator` handles objects in one pod at a time."""

import time
from collections.abc import Iterator
from itertools import groupby

import pytest

from tests.support.cluster import images, kopf_example
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ca_config_map
from tests.support.cluster.kopf_example import EXAMPLE, OPERATOR, KopfOperator
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.needs_image.with_args(images.derived, EXAMPLE)]


@pytest.fixture
def operator(access: Access, release: Release, extra_image: Image) -> Iterator[KopfOperator]:
    objects = [ca_config_map(release), *kopf_example.example_objects(extra_image, release.namespace)]
    with kopf_example.applied(access, objects) as operator:
        operator.wait_ready()
        yield operator


def holder_and_standby(release: Release, operator: KopfOperator) -> tuple[str, str]:
    def both() -> tuple[str, str] | None:
        election = release.listed("elections", operator.namespace)[OPERATOR]
        return (election["holder"], election["waiting"][0]) if election["holder"] and election["waiting"] else None

    return eventually(both, "a holder and a standby")


def turns_once_settled(release: Release, operator: KopfOperator) -> list[str]:
    """Wait for a new standby and five further calls of the timer. Return the pods in the order of their turns."""
    holder_and_standby(release, operator)
    for _ in range(5):
        operator.wait_call()
    return [pod for pod, _ in groupby(call.pod for call in operator.calls)]


def test_only_the_holder_runs_kopf_and_needs_no_further_permission(release: Release, operator: KopfOperator) -> None:
    holder, standby = holder_and_standby(release, operator)
    assert turns_once_settled(release, operator) == [holder]
    assert "kopf." not in operator.kubectl("logs", standby)
    log = operator.kubectl("logs", holder)
    assert "kopf." in log
    assert [line for line in log.splitlines() if "[WARNING" in line or "[ERROR" in line] == []


def test_standby_takes_over_from_a_killed_container_without_overlap(
    release: Release, operator: KopfOperator, faults: Faults, figures: list[str]
) -> None:
    holder, standby = holder_and_standby(release, operator)
    kill, start = faults.killer(operator.namespace, [holder]), time.time()
    kill()
    call = operator.wait_call(start, other_than=holder)
    assert turns_once_settled(release, operator) == [holder, standby]
    figures.append(f"container of a kopf operator killed: its timer runs again after {call.at - start:.2f} s")


def test_standby_takes_over_from_a_deleted_pod_without_overlap(
    release: Release, operator: KopfOperator, figures: list[str]
) -> None:
    holder, standby = holder_and_standby(release, operator)
    start = time.time()
    operator.delete_gracefully(holder)
    call = operator.wait_call(start, other_than=holder)
    assert turns_once_settled(release, operator) == [holder, standby]
    figures.append(f"pod of a kopf operator deleted: its timer runs in the standby after {call.at - start:.2f} s")
