"""A short run of `make soak-lead`, with each kind of fault once."""

import pytest

from tests.soak.lead_faults import LEAD_FAULTS
from tests.soak.soak_lead import staged
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.fastapi_example import FOLDER

pytestmark = [pytest.mark.long, pytest.mark.needs_image.with_args(images.derived, FOLDER)]


def test_one_loop_runs_and_requests_succeed_under_each_kind_of_fault(access, image, extra_image, faults):
    with staged(access, image, extra_image, faults, seed=1) as soak:
        soak.run(faults=len(LEAD_FAULTS), seconds=timeouts.LONG_CLUSTER_TEST_S)
    assert not soak.problems, "\n".join(soak.problems.values())
    assert len(soak.pauses) == len(LEAD_FAULTS)
    assert soak.result()["answered by the holder"] > 0
