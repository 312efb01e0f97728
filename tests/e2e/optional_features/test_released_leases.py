"""Leases of other programs: the agents release them when the kubelet has recorded the end of their holder."""

from collections.abc import Iterator

import pytest

from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.leasing_workload import LEASE, LeasingWorkload, worker
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

ENDLESS = "endless"
"""A Lease that lasts an hour, so that only a release lets another program take it during a test."""


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str, shop: str) -> Iterator[Release]:
    with Release(access, own_namespace) as release:
        release.install(image, "--set", f"releaseLeases={{{shop}/{LEASE},{shop}/{ENDLESS}}}")
        yield release


def started(workload: LeasingWorkload, container: Object) -> LeasingWorkload:
    workload.create(container)
    workload.wait_ready()
    return workload


@pytest.fixture(scope="module")
def endless(access: Access, image: Image, installed: Release, shop: str) -> LeasingWorkload:
    return started(LeasingWorkload(access, shop, ENDLESS), worker(image, {"LEASE_DURATION_S": "3600"}))


def wait_last_end(release: Release, name: str, holder: str) -> Object:
    """Wait until the agents report how this holder lost the Lease."""

    def last() -> Object | None:
        found = release.listed("leases")[name]["last"]
        return found if found and holder in found["why"] else None

    return eventually(last, f"the end of {holder} in the list")


def test_lease_of_a_killed_program_is_released(release: Release, endless: LeasingWorkload, faults: Faults) -> None:
    before = endless.wait_settled()
    faults.kill(endless.namespace, [before.pod])
    assert endless.wait_taken(before).transitions == before.transitions + 1
    assert wait_last_end(release, ENDLESS, before.holder)["result"] == "released"
    eventually(lambda: "Released" in endless.event_reasons(ENDLESS), "an event")


def test_lease_of_a_deleted_pod_is_released(release: Release, endless: LeasingWorkload) -> None:
    before = endless.wait_settled()
    endless.kubectl("delete", "pod", before.pod, "--wait=false")
    endless.wait_taken(before)
    assert wait_last_end(release, ENDLESS, before.holder)["result"] == "released"


def test_lease_of_a_pod_deleted_by_force_runs_out(access: Access, image: Image, release: Release, shop: str) -> None:
    """Its program may still be running."""
    jobs = started(LeasingWorkload(access, shop, LEASE), worker(image))
    before = jobs.wait_settled()
    jobs.kubectl("delete", "pod", before.pod, "--force", "--grace-period=0")
    assert jobs.wait_taken(before).transitions == before.transitions + 1
    assert wait_last_end(release, LEASE, before.holder)["result"] == "ran-out"
    eventually(lambda: "RanOut" in jobs.event_reasons(LEASE), "an event")


def test_agents_may_patch_no_other_lease(release: Release, shop: str) -> None:
    leases = "leases.coordination.k8s.io"
    assert release.agents_may("patch", leases, LEASE, shop)
    assert not release.agents_may("patch", leases, "other", shop)
    assert not release.agents_may("patch", "pods", "", shop)
