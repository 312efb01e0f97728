"""Members with the real controllers of the label and the routes, a fake Raft node and a fake Kubernetes API."""

import asyncio
import contextlib
from functools import partial

import pytest

from raftq_k8s.controllers.bootstrap.controller import BootstrapController
from raftq_k8s.controllers.operator import Operator
from raftq_k8s.controllers.pods.controller import PodController
from raftq_k8s.controllers.routing import label
from raftq_k8s.controllers.routing.label import LabelController, LabelTimings
from tests.support.kube.fake_leadership import VOTERS
from tests.support.kube.operators import context_for

DIRECT = "raftq-leader-direct"


class Member:
    def __init__(self, api, operator):
        self._api = api
        self.operator, self.node, self.name = operator, operator.context.node, operator.context.settings.member
        self.node.connected = VOTERS
        self.is_watching = True
        """Whether changes of the pods reach this member. Its own requests do not depend on this."""

    async def watch(self):
        """Stand in for kopf, which would need a thread for each member."""
        pods, seen = self.operator.manager.get(PodController), {}
        while True:
            for name, pod in self._api.pods.items() if self.is_watching else ():
                if seen.get(name) != pod["metadata"]["resourceVersion"]:
                    seen[name] = pod["metadata"]["resourceVersion"]
                    pods.pod_changed(pods._decode(pod))
            await asyncio.sleep(0.002)

    async def lead(self, term):
        await self.node.lead(term, self.name)

    async def take_the_label(self, term):
        await self.lead(term)
        readiness = self.operator.readiness
        await self._api.until(lambda: readiness.ready_leaders() == (self.name,) and not self.operator.label.pending)


@pytest.fixture
async def members(api, tmp_path, monkeypatch):
    """Return a function that starts a member, given its ordinal, label timings and settings. All pods are Ready."""
    for runnable in (PodController, BootstrapController):
        monkeypatch.setattr(runnable, "run", lambda _: asyncio.Event().wait())
    for name in VOTERS:
        api.pods[name]["spec"] = {"containers": [{"name": "web", "ports": [{"name": "web", "containerPort": 8080}]}]}
        api.set_ready(name, True)
    tasks = []

    async def start(ordinal, label_timings=None, **settings):
        monkeypatch.setattr(label, "LabelController", partial(LabelController, timings=label_timings or LabelTimings()))
        name = VOTERS[ordinal]
        pod = {"name": name, "namespace": "test", "pod_uid": api.pods[name]["metadata"]["uid"]}
        settings = pod | {"pod_ips": f"10.0.0.{ordinal},fd00::{ordinal}", "direct_route": DIRECT} | settings
        member = Member(api, Operator(await stack.enter_async_context(context_for(api, tmp_path, **settings))))
        tasks.extend(map(asyncio.create_task, (member.watch(), member.operator.manager.run())))
        await api.until(lambda: member.operator.readiness.pod(name))
        return member

    async with contextlib.AsyncExitStack() as stack:
        yield start
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    assert api.most_labelled_at_once() <= 1


def published(api, service):
    """Return the addresses that the agents have written for a Service."""
    return {
        address
        for each in api.slices.values()
        if each["metadata"]["labels"].items()
        >= {("kubernetes.io/service-name", service), ("endpointslice.kubernetes.io/managed-by", "raftq")}
        for endpoint in each["endpoints"] or ()
        for address in endpoint["addresses"]
    }
