"""The route to the leader, with a fake Kubernetes API."""

import pytest

from raftq_k8s.agent import operator_setup
from raftq_k8s.controllers.operator import Operator
from raftq_k8s.controllers.routing.services import is_routed_to
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.kube.objects import Endpoint, EndpointConditions, EndpointSlice, ObjectMeta, PodReference
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.operators import context_for, resolved_settings


def endpoint_slice(service, *pods, ready=True, manager="kubernetes"):
    labels = {"kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": manager}
    meta = ObjectMeta(f"{service}-x", "u", "1", labels=labels)
    conditions = EndpointConditions(ready=ready)
    return EndpointSlice(
        meta, endpoints=tuple(Endpoint((pod,), conditions, target_ref=PodReference(pod)) for pod in pods)
    )


@pytest.mark.parametrize(
    ("slices", "is_routed"),
    [
        ([endpoint_slice("leader", "b"), endpoint_slice("direct", "b")], True),
        ([endpoint_slice("leader", "b"), endpoint_slice("direct", "a")], False),
        ([endpoint_slice("leader"), endpoint_slice("direct", "b")], False),
        ([endpoint_slice("leader", "a", "b")], False),
        ([endpoint_slice("leader"), endpoint_slice("leader", "b", manager="raftq")], False),  # only the bridged ports
        ([endpoint_slice("leader", "b", ready=False)], False),
        ([endpoint_slice("leader", "b"), endpoint_slice("direct")], True),  # no right to write it
        ([endpoint_slice("direct", "b")], True),
        ([endpoint_slice("leader", manager="raftq")], True),  # the bridge of a deleted Service
        ([], True),  # there are no such Services
    ],
)
def test_services_route_to_the_successor_alone(slices, is_routed):
    assert is_routed_to("b", "leader", slices) is is_routed


@pytest.fixture
async def api():
    async with FakeKubeApi() as api:
        yield api


@pytest.fixture
async def controllers(api, tmp_path):
    async with context_for(api, tmp_path) as context:
        yield Operator(context)


@pytest.mark.parametrize(
    ("setting", "application", "is_followed"),
    [("auto", None, True), ("auto", object(), False), ("on", object(), True), ("off", None, False)],
)
async def test_readiness_is_followed_unless_the_agent_starts_the_application(
    api, tmp_path, setting, application, is_followed
):
    async with context_for(api, tmp_path, application=application, follow_pod_readiness=setting) as context:
        assert Operator(context).follows_readiness is is_followed


async def test_api_that_fails_may_show_the_route_later(api, controllers):
    api.refuse = lambda request: 503
    assert not await controllers.routes.route_only_to("raftq-1")
    api.refuse = lambda request: None
    assert await controllers.routes.route_only_to("raftq-1")


async def test_missing_right_to_read_the_route_is_an_error(api, controllers):
    api.refuse = lambda request: 403
    with pytest.raises(KubeForbidden):
        await controllers.routes.route_only_to("raftq-1")


async def test_only_ready_pods_with_the_leader_label_are_ready_leaders(api, controllers):
    for name, role, is_ready in (("raftq-0", "leader", False), ("raftq-1", "leader", True), ("raftq-2", None, True)):
        api.create(name, role=role)
        api.pods[name]["status"] = {"conditions": [{"type": "Ready", "status": str(is_ready)}]}
    assert await controllers.list_ready_leaders() == ("raftq-1",)


@pytest.mark.parametrize(
    ("service", "pod", "is_routed"),
    [("raftq-leader", "raftq-0", True), ("raftq-leader-direct", "raftq-0", True), ("raftq-leader", "raftq-1", False)],
)
async def test_service_that_leads_here_is_found(api, controllers, service, pod, is_routed):
    api.create_slice(service, pod)
    assert await controllers.routes.include("raftq-0") is is_routed


async def test_settings_enable_the_generated_tokens(api, tmp_path, monkeypatch):
    api.create_secret("raftq-auth")
    monkeypatch.setattr(operator_setup, "create_client", lambda _: KubeClient(KubeClientConfig(api.url, "test")))
    resolved = resolved_settings(
        tmp_path,
        auth_secret=str(tmp_path / "mount"),
        token_file=str(tmp_path / "raftq.token"),
        admin_token_file=str(tmp_path / "raftq.admin-token"),
        metrics_token_file=str(tmp_path / "raftq.metrics-token"),
    )
    await operator_setup.obtain_auth_secret(resolved)
    assert api.secrets["raftq-auth"]["data"].keys() == {"secret", "token", "read-token", "admin-token", "metrics-token"}
