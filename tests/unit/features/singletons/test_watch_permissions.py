"""Tests of how often the leader checks its permission to watch pods."""

import pytest

from raftq_k8s.features.singletons import watch_permissions
from raftq_k8s.features.singletons.watch_permissions import WatchPermissions
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from tests.support.kube.fake_kube_api import FakeKubeApi

ALL = {(verb, "pods", "") for verb in ("get", "list", "watch")}


@pytest.mark.parametrize("missing", sorted(ALL))
async def test_missing_permission_is_checked_each_minute_and_a_granted_one_rarely(missing, monkeypatch):
    async with FakeKubeApi() as api:
        client, allowed = KubeClient(KubeClientConfig(api.url, "agents")), {}
        permissions = WatchPermissions(client, allowed)

        async def result_at(now):
            monkeypatch.setattr(watch_permissions, "loop_time", lambda: now)
            await permissions.check({"test"})
            return allowed["test"]

        api.allowed = ALL - {missing}
        assert not await result_at(0)
        api.allowed = ALL
        assert [await result_at(59), await result_at(60)] == [False, True]
        api.allowed = set()
        assert [await result_at(959), await result_at(960)] == [True, False]
        await permissions.check(set())
        assert allowed == {}
        await client.close()
