"""Leases of other programs: the agents release them when the kubelet has recorded the end of their holder."""

from collections.abc import Iterator

import pytest

from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.leasing_workload import LEASE, LeasingWorkload, worker
from tests.support.cluster.raftq_release import STEADY, Release
from tests.support.waiting import eventually

LONG_BEFORE_S = 10.0
"""A Lease of 15 s that was just renewed runs out no earlier than 13 s after a crash."""


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str, shop: str) -> Iterator[Release]:
    with Release(access, own_namespace) as release:
        release.install(image, *STEADY, "--set", f"releaseLeases={{{shop}/{LEASE}}}")
        yield release


@pytest.fixture(scope="module")
def jobs(access: Access, image: Image, installed: Release, shop: str) -> LeasingWorkload:
    made = LeasingWorkload(access, shop, LEASE)
    made.create(worker(image))
    made.wait_ready()
    return made


def test_next_program_leads_long_before_the_lease_runs_out(
    release: Release, jobs: LeasingWorkload, faults: Faults
) -> None:
    before = jobs.wait_settled()
    faults.kill(jobs.namespace, [before.pod])
    after = jobs.wait_taken(before, LONG_BEFORE_S)
    assert after.transitions == before.transitions + 1
    eventually(lambda: release.listed("leases")[LEASE]["released"] > 0, "the release in the list", 10)
    wait_told(jobs, f"its holder {before.holder} is dead: the container manager of {before.pod} has ended")


def wait_told(jobs: LeasingWorkload, text: str) -> None:
    eventually(lambda: text in jobs.kubectl("describe", "lease", LEASE), f"an event: {text}", 20)


def test_deleted_pod_gives_its_lease_back(release: Release, jobs: LeasingWorkload) -> None:
    before = jobs.wait_settled()
    jobs.kubectl("delete", "pod", before.pod, "--wait=false")
    jobs.wait_taken(before, 40)
    wait_told(jobs, f"its holder {before.holder} is dead")


def test_lease_of_a_pod_deleted_by_force_runs_out(release: Release, jobs: LeasingWorkload) -> None:
    """Its program may still run."""
    before = jobs.wait_settled()
    jobs.kubectl("delete", "pod", before.pod, "--force", "--grace-period=0")
    after = jobs.wait_taken(before, 40)
    assert after.transitions == before.transitions + 1
    wait_told(jobs, f"the end of {before.holder} was not proven")
    assert release.listed("leases")[LEASE]["last"]["result"] == "ran-out"


def test_agents_may_patch_no_other_lease(release: Release, jobs: LeasingWorkload) -> None:
    leases = "leases.coordination.k8s.io"
    assert release.agents_may("patch", leases, LEASE, jobs.namespace)
    assert not release.agents_may("patch", leases, "other", jobs.namespace)
    assert not release.agents_may("patch", "pods", "", jobs.namespace)
