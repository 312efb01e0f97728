"""Tests of what `EventRecorder` logs if it cannot create a Kubernetes Event."""

import asyncio
import logging
from types import SimpleNamespace

import pytest

from raftq_k8s.kube.errors import KubeForbidden, KubeUnreachable
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.objects import ObjectReference, Uid
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("is_optional", "error", "levels"),
    [
        (True, KubeForbidden, ["INFO", "INFO"]),
        (True, KubeUnreachable, ["WARNING"]),
        (False, KubeForbidden, ["WARNING"]),
    ],
)
async def test_only_a_missing_optional_permission_is_an_info_for_each_namespace(caplog, is_optional, error, levels):
    caplog.set_level(logging.INFO)
    attempts = []

    async def create(resource, event):
        attempts.append(event)
        raise error("refused")

    queue = EventRecorder("a start", is_optional=is_optional)
    for namespace in ("shop", "bank", "shop", "bank"):
        client = SimpleNamespace(namespace=namespace, create=create)
        queue.create(client, ObjectReference("Pod", "jobs-a", Uid("a")), "ProgramStarted", "started")
    running = asyncio.create_task(queue.run())
    await until(lambda: len(attempts) == 4, "an attempt for each Event")
    running.cancel()
    assert [each.levelname for each in caplog.records] == levels
