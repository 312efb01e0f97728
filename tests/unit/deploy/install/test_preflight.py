"""The checks before the build, for a namespace administrator. Helm and kubectl are simulated in this process."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import yaml

from deploy.commands import Refused
from deploy.install import cluster as cluster_module
from deploy.install import helm_upgrade
from deploy.install.cluster import Context
from deploy.install.options import Options
from deploy.install.preflight import plan_installation

OFF, NO_BRIDGE = "directRoute.enabled=false", "bridge.enabled=false"


def item(kind, name, api="rbac.authorization.k8s.io/v1", namespace="raftq", **fields):
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name, "namespace": namespace}, **fields}


RULE = {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["patch"], "resourceNames": ["a"]}
DIRECT = [item("Role", "direct", rules=[RULE]), item("RoleBinding", "b", roleRef={"kind": "Role", "name": "direct"})]
BRIDGE = [item("Role", "bridge", rules=[RULE | {"resourceNames": ["pool"]}])]
DNS = {"port": 53, "protocol": "UDP"}
POD = {"metadata": {"labels": {"app": "raftq"}}, "spec": {"containers": []}}
AGENTS = item(
    "StatefulSet", "raftq", "apps/v1", spec={"template": POD, "volumeClaimTemplates": [item("", "data", spec={})]}
)
PROXY_POD = POD | {"metadata": {"labels": {"app": "proxy"}}}
PROXIES = item("DaemonSet", "raftq-node-proxy", "apps/v1", spec={"template": PROXY_POD})


class Cluster:
    def __init__(self):
        self.chart, self.live, self.history, self.values = [AGENTS], [], [], {}
        self.deployed_values, self.failed_values, self.given_values = {}, {}, {}
        self.namespace, self.forbidden = "namespace/raftq", {"StorageClass"}
        self.policies, self.may_list_policies = [], True
        self.also_allows = lambda asked: False

    def allows(self, asked):
        if asked["resource"] == "networkpolicies":
            return self.may_list_policies
        is_special = asked["resource"] in ("endpointslices", "namespaces") or asked["verb"] in ("bind", "escalate")
        return (asked["namespace"] == "raftq" and not is_special) or self.also_allows(asked)

    def capture(self, *words, feed=""):
        if "upgrade" in words and not self.may_list_policies and "--values" not in words:
            return SimpleNamespace(returncode=1, stdout="", stderr="networkpolicies is forbidden")
        answer = self.answer(words, feed)
        output = answer if isinstance(answer, str) else json.dumps(answer)
        return SimpleNamespace(returncode=len(self.forbidden & {*words}), stdout=output, stderr="Forbidden")

    def answer(self, words, feed):
        if "values" in words:
            return (self.deployed_values if "--revision" in words else self.failed_values) or None
        if "--reset-values" in words and str(helm_upgrade.CHART) not in words:
            return {"config": self.given_values}
        if "upgrade" in words:
            optional = [] if OFF in words else DIRECT if NO_BRIDGE in words else DIRECT + BRIDGE
            manifest = "\n---\n".join(map(json.dumps, self.chart + optional))
            return {"manifest": manifest, "config": self.values, "version": len(self.history) + 1}
        if "networkpolicies" in words:
            return {"items": self.policies}
        if "history" in words:
            return [{"revision": number, "status": each} for number, each in enumerate(self.history, 1)]
        if "create" in words:
            reviews = [json.loads(line)["spec"]["resourceAttributes"] for line in feed.splitlines()]
            return "\n".join(json.dumps(self.allows(each)) for each in reviews)
        if "--raw" in words:
            kinds = ("Role", "RoleBinding", "StatefulSet", "DaemonSet", "NetworkPolicy")
            return {"resources": [{"kind": kind, "name": f"{kind.lower()}s", "namespaced": True} for kind in kinds]}
        asked_for = [each for each in self.live if json.dumps(each["metadata"]) in feed]
        return self.namespace if "namespace" in words else {"items": asked_for}


@pytest.fixture
def plan(monkeypatch):
    def plan_with(options="", **state):
        cluster = Cluster()
        vars(cluster).update(state)
        for module in (cluster_module, helm_upgrade):
            monkeypatch.setattr(module, "capture", cluster.capture)
        return plan_installation(Context("team", "", None), Options.read({"ARGS": options}), [])

    return plan_with


@pytest.mark.parametrize("history", [[], ["failed"], ["superseded", "uninstalled"]])
def test_first_installation_turns_off_the_direct_route_and_says_so(plan, history):
    planned = plan(history=history)
    assert planned.upgrade.options == ["--set", OFF]
    assert OFF in planned.notice
    assert planned.chosen_values == (OFF,)


@pytest.mark.parametrize(
    "state",
    [
        {"history": ["deployed", "failed"]},
        {"history": ["failed"], "live": [item("Role", "direct", rules=[])]},
        {"values": {"directRoute": {"enabled": True}}},
        {"history": ["deployed"], "also_allows": lambda asked: asked["verb"] == "escalate"},
    ],
)
def test_feature_that_is_installed_or_chosen_is_never_turned_off(plan, state):
    with pytest.raises(Refused, match=rf"(?s){OFF}.*patch endpointslices"):
        plan(**state)


@pytest.mark.parametrize(
    "state",
    [
        {"also_allows": lambda asked: True},
        {"also_allows": lambda asked: asked["name"] in ("a", "pool")},
        {"also_allows": lambda asked: asked["verb"] in ("bind", "escalate")},
        {"history": ["deployed"], "live": [each | {"added": "by the server"} for each in DIRECT + BRIDGE]},
    ],
)
def test_user_who_can_apply_the_chart_keeps_every_feature(plan, state):
    planned = plan(**state)
    assert (planned.upgrade.options, planned.notice) == ([], "")


@pytest.mark.parametrize(
    "state", [{"history": ["deployed"], "live": DIRECT}, {"also_allows": lambda asked: asked["name"] == "a"}]
)
def test_user_who_lacks_only_the_permissions_of_the_bridge_is_advised_to_keep_the_direct_route(plan, state):
    with pytest.raises(Refused, match=rf"(?s){NO_BRIDGE}.*Role bridge") as refused:
        plan(**state)
    assert OFF not in str(refused.value)


def test_object_in_a_foreign_namespace_is_refused_by_name(plan):
    with pytest.raises(Refused, match=r"leases.*orders"):
        plan(chart=[item("Role", "leases", namespace="orders")])


def test_checks_that_are_forbidden_only_warn(plan, capsys):
    assert plan(forbidden={"create", "StorageClass"}).upgrade.options == []
    assert capsys.readouterr().err.count("Forbidden") == 2


def test_missing_storage_class_is_refused(plan):
    with pytest.raises(Refused, match="StorageClass"):
        plan(forbidden=set())


def test_missing_namespace_that_the_user_may_not_create_is_refused(plan):
    with pytest.raises(Refused, match="NAMESPACE"):
        plan(namespace="")


def test_namespace_that_the_user_may_neither_read_nor_create_is_assumed_to_exist(plan):
    assert not plan(forbidden={"namespace", "StorageClass"}).upgrade.creates_namespace


def egress_policy(name, *rules):
    return item("NetworkPolicy", name, "networking.k8s.io/v1", spec={"policyTypes": ["Egress"], "egress": rules})


@pytest.mark.parametrize(
    ("state", "is_named"),
    [
        ({"policies": [egress_policy("deny")]}, True),
        ({"policies": [egress_policy("deny", {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 443}]})]}, True),
        ({"policies": [egress_policy("deny"), egress_policy("all", {})]}, False),
        ({"policies": [egress_policy("deny")], "chart": [AGENTS, egress_policy("raftq", {})]}, False),
        ({"forbidden": {"StorageClass", "networkpolicies"}}, False),
    ],
)
def test_egress_value_is_named_if_policies_would_block_the_agents(plan, state, is_named):
    notice = plan(**state).notice
    assert ("networkPolicy.egress" in notice, "NetworkPolicy deny" in notice, OFF in notice) == (
        is_named,
        is_named,
        True,
    )


@pytest.mark.parametrize(
    ("ports", "is_named"), [([], True), ([{"port": 7480}], True), ([DNS], True), ([DNS, {"port": 7480}], False)]
)
def test_egress_value_is_named_if_policies_would_block_only_the_node_proxies(plan, ports, is_named):
    policy = egress_policy("proxies", *({"ports": [each]} for each in ports))
    policy["spec"]["podSelector"] = {"matchLabels": {"app": "proxy"}}
    assert ("networkPolicy.egress" in plan(policies=[policy], chart=[AGENTS, PROXIES]).notice) == is_named


def test_policy_of_the_node_proxies_is_never_turned_off_unasked(plan):
    with pytest.raises(Refused, match="allowExternal"):
        plan(may_list_policies=False, chart=[AGENTS, PROXIES])


def test_user_who_may_not_list_policies_installs_without_opening_a_port(plan):
    planned = plan(may_list_policies=False)
    option, file, *others = planned.upgrade.options
    assert (option, others) == ("--values", ["--set", OFF])
    assert yaml.safe_load(Path(file).read_text()) == {"networkPolicy": {"enabled": False}}
    assert "networkPolicy.enabled=false" in planned.notice
    assert planned.chosen_values == ("networkPolicy.enabled=false", OFF)


def test_policy_that_is_installed_is_never_turned_off(plan):
    with pytest.raises(Refused, match="networkpolicies"):
        plan(may_list_policies=False, history=["deployed"])


AFTER_A_FAILURE = {
    "history": ["superseded", "deployed", "failed"],
    "also_allows": lambda asked: True,
    "deployed_values": {"podLabels": {"version": "broken", "team": "a"}},
    "failed_values": {"podLabels": {"version": "repaired", "team": "a"}},
}


@pytest.mark.parametrize(
    "state",
    [
        {},
        {"options": "--set podLabels.team=b", "given_values": {"podLabels": {"team": "b"}}},
        {"options": "--values -"},
        {"may_list_policies": False},
        {"namespace": ""},
        {"deployed_values": {}, "failed_values": {"podLabels": {"version": "added"}}},
        {"failed_values": {"podLabels": {"team": "a"}}},
    ],
    ids=str,
)
def test_value_of_a_failed_revision_is_not_undone_unasked(plan, state):
    with pytest.raises(Refused, match=r"revision 3 .* podLabels\.version: .* revision 2"):
        plan(**AFTER_A_FAILURE | state)


@pytest.mark.parametrize(
    "state",
    [
        *(
            {"options": "--values values.yaml", "given_values": {"podLabels": labels}}
            for labels in ({"version": "repaired"}, {"version": "broken"}, {"version": None}, None)
        ),
        {"options": "--reset-values"},
        {"deployed_values": {"image": {"tag": "1", "digest": "sha256:0"}}, "failed_values": {"image": {"tag": "2"}}},
        {"history": ["failed", "failed"]},
        {"history": ["superseded", "failed", "deployed"]},
    ],
    ids=str,
)
def test_failed_revision_does_not_stop_an_upgrade_that_undoes_nothing_unasked(plan, state):
    assert plan(**AFTER_A_FAILURE | state).chosen_values == ()
