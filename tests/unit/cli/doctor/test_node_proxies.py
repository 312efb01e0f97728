"""`raftq doctor` names each node that lacks a Ready node proxy."""

import pytest

from raftq_k8s.cli.doctor import command, node_proxies_reading
from raftq_k8s.cli.doctor.node_proxies import NodeProxies, check_node_proxies
from raftq_k8s.cli.doctor.node_proxies_reading import read_node_proxies
from raftq_k8s.kube.client import KubeClientConfig
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.resources import SERVICES
from tests.support.cli.listed_node_proxies import LOCAL_SERVICE, PROXY_LABELS, daemon_set, node, pending, proxy
from tests.support.cli.listed_routes import ListedRoutes, service
from tests.support.cli.stuck_objects import BACK_OFF, CREATED_AT, RUNNING, terminated, waiting

LATER = "2026-01-05T09:30:00Z"
FULL = "0/3 nodes are available: 1 Insufficient memory, 2 node(s) didn't satisfy plugin(s) [NodeAffinity]."
GPU = {"key": "gpu", "effect": "NoSchedule"}
CONTROL_PLANE = {"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}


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
    ],
)
def test_node_without_a_pod_is_an_error_only_if_it_should_have_one(other, spec, state, named):
    [(found, text)] = problems(nodes=[node("node-a"), other], daemon_set=daemon_set(**spec))
    assert (found, named in text) == (state, True)


def test_node_of_a_member_is_known_without_the_list_of_nodes():
    assert [found for found, _ in problems(member_nodes={"node-a", "node-b"})] == ["warning"]


def test_nodes_with_the_same_cause_share_a_finding():
    [(_, text)] = problems(*(pending(f"node-b{number}", FULL) for number in range(9)))
    assert all(f"node-b{number}" in text for number in range(9))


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
    found = await command._check_node_proxies(planned._replace(kubernetes=True), None)
    assert [each.state.value for each in found] == states
