"""An `Operator` with all its real controllers, on a fake Kubernetes API and a fake Raft node."""

import contextlib
import dataclasses
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, create_autospec

from raftq_k8s.agent.operator_setup import operator_settings
from raftq_k8s.api.server import HttpApi
from raftq_k8s.config.resolve import resolve
from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.handover.transfer import Transfers
from raftq_k8s.controllers.pod_model import PodSet
from raftq_k8s.discovery.poller import DiscoveryPoller
from raftq_k8s.features.context import FeatureContext
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.runtime import Manager
from tests.support.api.fake_raftq import FakeRaftq
from tests.support.kube.fake_leadership import FakeNode

PEERS = "raftq-0=127.0.0.1:1,raftq-1=127.0.0.1:2,raftq-2=127.0.0.1:3"


def resolved_settings(data, **settings):
    defaults = {"name": "raftq-0", "peers": PEERS, "kubernetes": "on", "pod_selector": "app=raftq"}
    return resolve(AgentConfig(data=str(data), **defaults | settings))


@contextlib.asynccontextmanager
async def context_for(api, data, *, application=None, **settings):
    """Yield the `Context` of the member raftq-0 with these agent settings. The rest of the agent consists of mocks."""
    client = KubeClient(KubeClientConfig(api.url, "test"))
    try:
        yield Context(
            settings=operator_settings(resolved_settings(data, **settings), has_application=application is not None),
            client=client,
            manager=Manager(),
            node=(node := FakeNode()),
            replacement=ReplacementWatch(node),
            transfers=Transfers(node),
            ask_peer=AsyncMock(return_value=None),
            discovery=create_autospec(DiscoveryPoller, instance=True),
            application=application,
            begin_shutdown=Mock(),
            reconnect_clients=Mock(),
            join_recovered=Mock(),
        )
    finally:
        await client.close()


def context_of_fakes(client, node, controllers, settings, **parts):
    """Return a `Context` with only what one controller needs. `controllers` maps the classes of others to fakes."""
    manager = SimpleNamespace(get=controllers.__getitem__, find=controllers.get, metrics=Manager().metrics)
    settings = SimpleNamespace(pods=PodSet("raftq", "app=raftq"), **settings)
    unused = dict.fromkeys(each.name for each in dataclasses.fields(Context))
    return Context(**unused | parts | {"client": client, "node": node, "manager": manager, "settings": settings})


def feature_context(context, resolved):
    """Return the context of a feature on Kubernetes. Its HTTP API serves a fake node, and does not listen."""
    return FeatureContext(resolved, context.node, context.manager, HttpApi(FakeRaftq(), "127.0.0.1", 0), context)
