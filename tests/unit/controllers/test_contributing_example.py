"""The example controller of docs/design/extending.md works as that page says."""

import asyncio
import logging
import re
from types import ModuleType

import pytest

from raftq_k8s.controllers import members
from raftq_k8s.controllers.pods import controller as pod_controller
from raftq_k8s.controllers.pods import readiness
from tests.support.kube.operators import context_for
from tests.support.paths import REPOSITORY
from tests.support.waiting import until


@pytest.fixture
def pod_count():
    """Return the example as a module. The test of a real controller imports its module instead."""
    module = ModuleType("pod_count")
    page = (REPOSITORY / "docs/design/extending.md").read_text()
    exec(re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0], vars(module))
    return module


async def test_leader_counts_the_pods_again_when_one_is_added(api, tmp_path, caplog, pod_count):
    caplog.set_level(logging.INFO)
    async with context_for(api, tmp_path) as context:  # the fixture `api` starts with three pods
        for module in (members, readiness, pod_controller, pod_count):  # a controller comes after those that it uses
            module.setup(context)
        running = asyncio.create_task(context.manager.run())
        await context.node.lead(term=1)
        await until(lambda: "the StatefulSet has 3 pods" in caplog.messages, "the first count")
        api.create("raftq-3")
        await until(lambda: "the StatefulSet has 4 pods" in caplog.messages, "the second count")
        running.cancel()
        await asyncio.wait([running])
    assert context.manager.metrics["pod-count"].count >= 2
