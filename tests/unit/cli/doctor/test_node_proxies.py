"""`raftq doctor` names each node that lacks a Ready node proxy."""

from unittest.mock import AsyncMock

import pytest

from raftq_k8s.cli.doctor import command, node_proxies_reading
from raftq_k8s.cli.doctor.node_proxies import NodeProxies, check_node_proxies
from raftq_k8s.cli.doctor.node_proxies_reading import read_node_proxies
from raftq_k8s.kube.client import KubeClientConfig
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.resources import SERVICES
from raftq_k8s.status.verdict.traffic import TrafficState, TrafficVerdict
from tests.support.cli.cluster_views import cluster
from tests.support.cli.listed_node_proxies import (
    FALLBACK_SERVICE,
    LOCAL_SERVICE,
    PROXY_LABELS,
    daemon_set,
    node,
    pending,
    proxy,
    proxy_service,
)
from tests.support.cli.listed_routes import ListedRoutes, service
from tests.support.cli.stuck_objects import BACK_OFF, CREATED_AT, RUNNING, terminated, waiting

LATER = "2026-01-05T09:30:00Z"
FULL = "0/3 nodes are available: 1 Insufficient memory, 2 node(s) didn't satisfy plugin(s) [NodeAffinity]."
GPU = {"key": "gpu", "effect": "NoSchedule"}
CONTROL_PLANE = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}
SCALE_DOWN = {"key": "ToBeDeletedByClusterAutoscaler", "value": "1767605400", "effect": "NoSchedule"}


def problems(*pods, age_s=3600, **seen):
    """Return the severity and the text of the findings that name node-b, in a cluster whose node-a is served."""
    found = check_node_proxies(NodeProxies([proxy("node-a"), *pods], **seen), CREATED_AT + age_s)
    texts = [(each.state.value, f"{each.found} {each.advice}") for each in found]
    assert not any("node-a" in text for _, text in texts)
    return [(state, text) for state, text in texts if "node-b" in text]


@pytest.mark.parametrize(
    ("pod", "state", "named"),
    [
        (pending("node-b", FULL), "error", "nodeProxy.priorityClassName"),
        (pending("node-b", "1 Too many pods"), "error", "Too many pods"),
        (pending("node-b", "no free ports"), "error", "no free ports"),
        (proxy("node-b", RUNNING), "error", "logs proxy-on-node-b --container raftq-proxy"),
        (proxy("node-b", waiting("ContainerCreating")), "error", "describe pod proxy-on-node-b"),
        (proxy("node-b", waiting("ImagePullBackOff")), "error", "imagePullSecrets"),
        (proxy("node-b", BACK_OFF, last_state=terminated(137, "OOMKilled")), "error", "OOMKilled"),
        (proxy("node-b", deletionTimestamp=LATER), "warning", "terminating"),
    ],
)
def test_node_whose_pod_does_not_serve_is_named_with_the_cause(pod, state, named):
    [(found, text)] = problems(pod)
    assert (found, named in text) == (state, True)


@pytest.mark.parametrize("state", [RUNNING, waiting("ContainerCreating")])
def test_new_pod_is_no_error(state):
    assert [found for found, _ in problems(proxy("node-b", state), age_s=5)] == ["warning"]


def test_lost_node_is_no_error_even_if_the_nodes_are_unknown():
    pod = proxy("node-b")
    pod["status"]["conditions"][0]["status"] = "False"
    assert [found for found, _ in problems(pod)] == ["warning"]


def test_stuck_successor_of_a_ready_proxy_is_a_warning():
    [(state, text)] = problems(pending("node-b", FULL, creationTimestamp=LATER), proxy("node-b"))
    assert (state, "Insufficient memory" in text) == ("warning", True)


def test_terminating_predecessor_of_a_ready_proxy_is_no_problem():
    assert problems(proxy("node-b"), proxy("node-b", RUNNING, deletionTimestamp=LATER)) == []


@pytest.mark.parametrize(
    ("other", "spec", "state", "named"),
    [
        (node("node-b", taints=[CONTROL_PLANE]), {}, "skipped", CONTROL_PLANE["key"]),
        (node("node-b", taints=[GPU]), {}, "warning", "nodeProxy.tolerations"),
        (node("node-b", taints=[GPU]), {"nodeSelector": {"name": "node-a"}}, "skipped", "nodeProxy.nodeSelector"),
        (node("node-b", taints=[GPU]), {"tolerations": [GPU]}, "error", "describe daemonsets"),
        (node("node-b", ready="Unknown"), {}, "warning", "get nodes"),
        (node("node-b", taints=[SCALE_DOWN]), {}, "skipped", "removed"),
    ],
)
def test_node_without_a_pod_is_an_error_only_if_it_should_have_one(other, spec, state, named):
    [(found, text)] = problems(nodes=[node("node-a"), other], daemon_set=daemon_set(**spec))
    assert (found, named in text) == (state, True)


def tainted(other, **spec):
    return problems(proxy("node-b"), nodes=[node("node-a"), other], daemon_set=daemon_set(**spec))


@pytest.mark.parametrize("taint", [GPU, CONTROL_PLANE])
def test_ready_proxy_that_the_next_upgrade_deletes_is_a_warning(taint):
    [(state, text)] = tainted(node("node-b", taints=[taint]))
    assert (state, taint["key"] in text, "nodeProxy.tolerations" in text) == ("warning", True, True)


def test_tolerated_taint_is_no_problem():
    assert tainted(node("node-b", taints=[GPU]), tolerations=[{"key": "gpu", "operator": "Exists"}]) == []


@pytest.mark.parametrize(
    "other",
    [
        node("node-b", taints=[GPU | {"effect": "PreferNoSchedule"}]),
        node("node-b", taints=[GPU | {"key": "node.kubernetes.io/disk-pressure"}]),
        node("node-b", taints=[GPU | {"key": "karpenter.sh/disrupted"}]),
        node("node-b", taints=[GPU, SCALE_DOWN]),
        node("node-b", taints=[GPU], unschedulable=True),
        node("node-b", taints=[GPU]) | {"metadata": {"name": "node-b", "deletionTimestamp": LATER}},
    ],
    ids=["preference", "transient", "Karpenter", "autoscaler", "cordoned", "deleted"],
)
def test_harmless_taint_or_leaving_node_is_no_problem(other):
    assert tainted(other) == []


def test_node_of_a_member_is_known_without_the_list_of_nodes():
    assert [found for found, _ in problems(member_nodes={"node-a", "node-b"})] == ["warning"]


@pytest.mark.parametrize("count", [9, 200])
def test_nodes_with_the_same_cause_share_a_finding(count):
    names = [f"node-b{number:03}" for number in range(count)]
    [(_, text)] = problems(*(pending(name, FULL) for name in names))
    assert all(name in text for name in names)


@pytest.mark.parametrize(
    ("seen", "states"),
    [
        (NodeProxies([proxy("a")], nodes=[node("a")]), ["ok"]),
        (NodeProxies([proxy("a")], daemon_set=daemon_set(wanted=1)), ["ok", "skipped"]),
        (NodeProxies([proxy("a")], daemon_set=daemon_set(wanted=2)), ["ok", "error", "skipped"]),
        (NodeProxies([]), ["error", "skipped"]),
    ],
)
def test_missing_pods_are_counted_if_their_nodes_are_unknown(seen, states):
    assert [each.state.value for each in check_node_proxies(seen, CREATED_AT)] == states


OTHER_RELEASE = service("mail-leader-local", PROXY_LABELS | {"app.kubernetes.io/instance": "mail"})


@pytest.mark.parametrize(
    ("lists", "is_checked"),
    [
        ({"services": [LOCAL_SERVICE], "pods": []}, True),
        ({"services": [OTHER_RELEASE], "pods": [proxy("a")]}, False),
        ({"services": [], "pods": [proxy("a")]}, True),
        ({"services": [], "pods": []}, False),
        ({"services": [], "pods": KubeError("unavailable")}, False),
    ],
)
async def test_service_or_else_the_pods_show_that_node_proxies_are_enabled(lists, is_checked):
    api = ListedRoutes(**lists)
    assert (await read_node_proxies(api, "raftq", await api.list(SERVICES)) is not None) == is_checked


@pytest.mark.parametrize(("services", "states"), [([LOCAL_SERVICE], ["error", "skipped"]), ([service("web")], [])])
async def test_agents_permissions_suffice(monkeypatch, planned, services, states):
    api = ListedRoutes(services=services, pods=[pending("node-b", FULL)])
    monkeypatch.setattr(KubeClientConfig, "in_cluster", lambda: None)
    monkeypatch.setattr(node_proxies_reading, "KubeClient", lambda config: api)
    found = await command._check_node_proxies(command._read_node_proxies(planned._replace(kubernetes=True), None))
    assert [each.state.value for each in found] == states


@pytest.fixture
def examine(monkeypatch, closed_address):
    """Return the verdict and the states of the node proxies' findings, for a cluster without other problems."""

    async def run(services, pods, verdict=None, **lists):
        api = ListedRoutes(services=services, pods=pods, **lists)
        seen = await read_node_proxies(api, "raftq", await api.list(SERVICES))
        reader = AsyncMock(remote=None, **{"read_node_proxies.return_value": seen})
        view = cluster(leader_endpoints=("raftq-0",))
        monkeypatch.setattr(command, "fetch_view", AsyncMock(return_value=view))
        monkeypatch.setattr(command, "_cluster_checks", lambda *_: ())
        for name in ("_read_routes", "_check_backups", "_check_monitoring"):
            monkeypatch.setattr(command, name, AsyncMock(return_value=[]))
        if verdict is not None:
            monkeypatch.setattr(command, "judge_traffic", lambda *_: verdict)
        result = await command._examine_once(None, [f"http://{closed_address}"], None, (), None, reader)
        return result.verdict, {each.state.value for each in result.findings if each.check == "node proxy"}

    return run


@pytest.mark.parametrize(
    ("services", "pods", "traffic", "problem"),
    [
        ([LOCAL_SERVICE], [proxy("a"), proxy("b")], "ok", None),
        ([LOCAL_SERVICE], [proxy("a"), proxy("b", deletionTimestamp=LATER)], "ok", "warning"),
        ([LOCAL_SERVICE], [proxy("a"), proxy("b", RUNNING)], "impaired", "error"),
        ([LOCAL_SERVICE], [proxy("a", RUNNING), proxy("b", RUNNING)], "down", "error"),
        ([LOCAL_SERVICE], [], "down", "error"),
        ([FALLBACK_SERVICE], [proxy("a"), proxy("b", RUNNING)], "ok", "warning"),
        ([FALLBACK_SERVICE], [proxy("a", RUNNING), proxy("b", RUNNING)], "down", "error"),
        ([proxy_service("own"), LOCAL_SERVICE], [proxy("a"), proxy("b", RUNNING)], "impaired", "error"),
        ([], [proxy("a"), proxy("b", RUNNING)], "impaired", "error"),
    ],
)
async def test_verdict_and_severity_depend_on_the_fallback(examine, services, pods, traffic, problem):
    verdict, states = await examine(services, pods)
    assert (verdict.state, states - {"ok", "skipped"}) == (traffic, {problem} - {None})


async def test_fallback_also_covers_missing_pods_whose_nodes_are_unknown(examine):
    verdict, states = await examine([FALLBACK_SERVICE], [proxy("a")], daemonsets=[daemon_set(wanted=2)])
    assert (verdict.state, states) == ("ok", {"ok", "warning", "skipped"})


@pytest.mark.parametrize("state", [TrafficState.DOWN, TrafficState.IMPAIRED])
async def test_unready_proxies_do_not_hide_a_fault_of_the_members(examine, state):
    fault = TrafficVerdict(state, "Separate clusters exist")
    verdict, _ = await examine([LOCAL_SERVICE], [proxy("a", RUNNING)], fault)
    assert verdict == fault
