"""The next leader and the route to it, with a fake Kubernetes API."""

import pytest

from raftq_k8s.agent import operator_setup
from raftq_k8s.controllers.label.protocol import AbsentPod, LeaderAnnotations, ObservedPod
from raftq_k8s.controllers.leader_routes import is_routed_to
from raftq_k8s.controllers.operator import Operator, choose_successor
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.kube.objects import Endpoint, EndpointConditions, EndpointSlice, ObjectMeta, PodReference
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.node.transfer_target import MAX_SUCCESSOR_LAG
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.operators import context_for, resolved_settings


def endpoint_slice(service, *pods, ready=True):
    meta = ObjectMeta(f"{service}-x", "u", "1", labels={"kubernetes.io/service-name": service})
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
        ([endpoint_slice("leader", "b", ready=False)], False),
        ([endpoint_slice("leader", "b"), endpoint_slice("direct")], True),  # no right to write it
        ([endpoint_slice("direct", "b")], True),
        ([], True),  # there are no such Services
    ],
)
def test_services_route_to_the_successor_alone(slices, is_routed):
    assert is_routed_to("b", "leader", slices) is is_routed


ME = "raftq-2"


def member(ordinal, kind="voter", connected=True, lag=0):
    return MemberStatus(f"raftq-{ordinal}", "i", kind, connected, 1, lag, 1.0, 1.0, None)


def pods(*revisions, terminating=()):
    """Pods from ordinal 0 on; `None` for a pod that is not known."""
    return {
        f"raftq-{ordinal}": ObservedPod(
            f"raftq-{ordinal}", "u", "1", None, LeaderAnnotations(), True, ordinal in terminating, revision
        )
        for ordinal, revision in enumerate(revisions)
        if revision is not None
    }


FIVE = [member(ordinal) for ordinal in range(5)]


@pytest.mark.parametrize(
    ("seen", "best"),
    [
        (pods("old", "old", "old", "old", "old"), "raftq-0"),  # updated last in a rollout
        (pods("old", "old", "old", "new", "new"), "raftq-3"),  # already updated
        (pods("old", "old", "old", "old", "old", terminating={0}), "raftq-1"),
        (pods("old", "old", "old", "new", "new", terminating={3, 4}), "raftq-0"),
        (pods("old", "old", "old", "old", "old", terminating={0, 1, 3, 4}), "raftq-0"),
        (pods(None, None, "old", "old", None), "raftq-3"),
    ],
)
def test_successor_stays_then_is_updated_then_has_the_lowest_ordinal(seen, best):
    assert choose_successor(ME, FIVE, seen) == best


def test_ready_pod_is_preferred_to_an_updated_one():
    seen = pods("old", "old", "old", "new", "new")
    assert choose_successor(ME, FIVE, seen, {"raftq-0", "raftq-3", "raftq-4"}) == "raftq-1"
    assert choose_successor(ME, FIVE, seen, set(seen)) == "raftq-3"


def test_member_that_lags_is_no_successor():
    lagging = member(0, lag=MAX_SUCCESSOR_LAG + 1)
    members = [lagging, member(1, kind="learner"), member(2), member(3, connected=False), member(4)]
    assert choose_successor(ME, members, pods(*["old"] * 5)) == "raftq-4"


@pytest.mark.parametrize(
    "seen",
    [
        {},
        pods(None, None, "old"),
        pods("old", "old", None),
        {ME: pods("x")["raftq-0"], "raftq-0": AbsentPod(LeaderAnnotations())},
    ],
)
def test_no_successor_is_preferred_without_known_pods(seen):
    assert choose_successor(ME, FIVE, seen) is None


def test_successors_are_ordered_by_number():
    members = [member(10), member(9), member(2)]
    assert choose_successor(ME, members, pods(*["old"] * 11)) == "raftq-9"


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
        assert (Operator(context).followed_readiness is not None) is is_followed


async def test_pod_that_the_watch_shows_as_unready_is_read_again_before_a_shutdown(api, controllers):
    for name in ("raftq-0", "raftq-1", "raftq-2"):
        api.create(name)
    await controllers.readiness.refresh()
    await controllers._raftq.lead(1)
    api.set_ready("raftq-2", True)
    assert await controllers._find_unready_peers() == {"raftq-0", "raftq-1"}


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


@pytest.mark.parametrize("setting", ["on", "off"])
async def test_setting_enables_token_reviews(api, tmp_path, setting):
    async with context_for(api, tmp_path, pod_token_review=setting) as context:
        assert (Operator(context).tokens._reviews is not None) is (setting == "on")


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
    assert api.secrets["raftq-auth"]["data"].keys() == {"secret", "token", "admin-token", "metrics-token"}
