"""Programs that must run once, under random faults of many kinds for a minute. `soak_programs.py` has more of them."""

import pytest

from tests.soak.program_faults import (
    OWN_FAULTS,
    crash_node,
    install_agents_again,
    kill_leader,
    kill_programs,
    partition_from_agents,
    reuse_addresses,
    stop_api_server,
)
from tests.soak.soak_programs import staged
from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults

pytestmark = pytest.mark.long


SHARED = (kill_leader, kill_programs, install_agents_again, stop_api_server, crash_node, partition_from_agents)
"""One of each sort. All of them would take several minutes."""


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_programs_run_once_under_random_faults(
    access: Access, image: Image, faults: Faults, figures: list[str]
) -> None:
    names = [fault.__name__ for fault in (*SHARED, *(own.cause for own in OWN_FAULTS))]
    with staged(access, image, faults, seed=1, names=names) as soak:
        soak.run(faults=100, seconds=60)
    figures.append(f"faults at programs that run once: {soak.caused.total()} of {len(soak.caused)} kinds")
    assert not soak.problems, "\n".join(map(str, soak.problems.values()))


@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_no_singleton_joins_a_release_that_reuses_the_agents_addresses(
    access: Access, image: Image, faults: Faults
) -> None:
    with staged(access, image, faults, seed=1, names=[reuse_addresses.__name__]) as soak:
        soak.run(faults=1, seconds=timeouts.RECOVERY_S)
    assert not soak.problems, "\n".join(map(str, soak.problems.values()))
    assert soak.result()["reused addresses"] > 0
