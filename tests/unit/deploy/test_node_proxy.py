"""The chart value `nodeProxy`: a proxy on every node, behind the Service NAME-leader-local."""

import json
from pathlib import Path
from typing import Any

import pytest

from deploy.monitoring import without_operator
from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.prometheus_targets import scraped
from tests.support.deploy.rendered_chart import (
    CHART,
    Deployment,
    Object,
    Objects,
    Refused,
    allowed,
    environment,
    selected,
)
from tests.support.deploy.reused_values import copy_with_reused_values
from tests.support.prerequisites import PROMETHEUS

pytestmark = pytest.mark.slow

ON = {"leaderPorts": [1883], "nodeProxy": {"enabled": True}}
OPEN, CLOSED = {"allowExternal": True}, {"allowExternal": False}
LABELS = {"app.kubernetes.io/name": "raftq-node-proxy", "app.kubernetes.io/instance": "raftq"}
OWN_OBJECTS = {("Service", "raftq-leader-local"), ("DaemonSet", "raftq-node-proxy")}
FALLBACK = {"enabled": True, "fallback": True}
EVICTION = "cluster-autoscaler.kubernetes.io/enable-ds-eviction"
HARDENED = {"files": (CHART / "values-hardened.yaml",), "tls": {"secretName": "http-tls"}}


def render(deployment: Deployment, **values: Any) -> Objects:
    return deployment.template(**(ON | {"networkPolicy": OPEN} | values))


def pod_of(chart: Objects) -> Object:
    return chart.one("DaemonSet")["spec"]["template"]


def beside(deployment: Deployment, *objects: Object, **values: Any) -> Objects:
    with fake_cluster(*objects) as cluster:
        return deployment.template(cluster=cluster, **values)


def is_closed(chart: Objects, name: str = "raftq") -> bool:
    return "annotations" in chart.one("NetworkPolicy", name)["metadata"]


def test_value_adds_objects_and_changes_no_other(deployment: Deployment) -> None:
    off, on = (render(deployment, nodeProxy={"enabled": each}, **HARDENED) for each in (False, True))
    assert on.names() - off.names() == OWN_OBJECTS | {("NetworkPolicy", "raftq-node-proxy")}
    assert [each for each in off if each not in on] == []


def test_service_has_only_the_proxied_ports_and_stays_on_the_node(deployment: Deployment) -> None:
    web = {"port": 80, "targetPort": 8080, "nodePort": 30080, "appProtocol": "http"}
    ports = [{"port": 53, "protocol": "UDP"}, web, {"port": 22, "proxy": False}, 1883]
    chart = render(deployment, leaderPorts=ports, service={"leaderType": "NodePort"})
    service = chart.one("Service", "raftq-leader-local")["spec"]
    assert (service["type"], service["internalTrafficPolicy"]) == ("ClusterIP", "Local")
    assert [(each["port"], each.get("appProtocol")) for each in service["ports"]] == [(80, "http"), (1883, None)]
    assert not any("nodePort" in each for each in service["ports"])
    [proxy] = pod_of(chart)["spec"]["containers"]
    assert {each["targetPort"] for each in service["ports"]} < {each["name"] for each in proxy["ports"]}


def test_fallback_changes_only_how_the_service_chooses_a_proxy(deployment: Deployment) -> None:
    expected = render(deployment)
    service = expected.one("Service", "raftq-leader-local")["spec"]
    assert "trafficDistribution" not in service
    service |= {"internalTrafficPolicy": "Cluster", "trafficDistribution": "PreferSameNode"}
    assert render(deployment, nodeProxy=FALLBACK, kubernetes="v1.34.0-gke.100") == expected


def test_only_fallback_needs_a_recent_kubernetes(deployment: Deployment) -> None:
    old = "v1.33.9-eks-100"
    assert render(deployment, kubernetes=old).names() >= OWN_OBJECTS
    with pytest.raises(Refused, match=r"nodeProxy\.fallback.*v1\.33\.9.*--kube-version"):
        render(deployment, nodeProxy=FALLBACK, kubernetes=old)


def test_local_annotations_change_only_their_service(deployment: Deployment) -> None:
    expected = render(deployment)
    expected.one("Service", "raftq-leader-local")["metadata"]["annotations"] = {"a": "true"}
    assert render(deployment, service={"localAnnotations": {"a": "true"}}) == expected


def test_users_annotation_lets_the_autoscaler_evict_the_proxies(deployment: Deployment) -> None:
    pod = pod_of(render(deployment, nodeProxy={"enabled": True, "podAnnotations": {EVICTION: "true"}}))
    assert pod["metadata"]["annotations"] == {EVICTION: "true"}


def test_pods_do_not_name_the_namespace_in_which_they_were_installed(deployment: Deployment) -> None:
    pod = pod_of(render(deployment))
    assert pod_of(render(deployment, namespace="copy")) == pod
    variables = list(environment(pod["spec"]["containers"][0]))
    assert variables == ["POD_NAMESPACE", "RAFTQ_SERVER"], "Kubernetes expands only the earlier variables"


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({"leaderPorts": []}, "leaderPorts"),
        ({"leaderPorts": [{"port": 53, "protocol": "UDP"}, {"port": 22, "proxy": False}]}, "leaderPorts"),
        ({"fullnameOverride": "n" * 51, "directRoute": {"enabled": False}}, "-leader-local"),
        ({"networkPolicy": {}}, "allowExternal"),
        ({"nodeProxy": {"enabled": True, "podLabels": {"app.kubernetes.io/name": "raftq"}}}, "podLabels"),
        ({"nodeProxy": {"enabled": True, "podLabels": {"role": "leader"}}}, "podLabels"),
    ],
)
def test_unusable_values_are_rejected(deployment: Deployment, values: Object, cause: str) -> None:
    with pytest.raises(Refused, match=f"nodeProxy.*{cause}"):
        render(deployment, **values)


def test_only_their_own_objects_select_the_pods(deployment: Deployment) -> None:
    chart = render(deployment, networkPolicy=CLOSED | {"egress": {"enabled": True}})
    assert pod_of(chart)["metadata"]["labels"] == LABELS
    selecting = set()
    for each in chart:
        selector = each.get("spec", {}).get("selector") or each.get("spec", {}).get("podSelector")
        if selector and selected(selector.get("matchLabels", selector), LABELS):
            selecting.add((each["kind"], each["metadata"]["name"]))
    policies = {("NetworkPolicy", "raftq-node-proxy"), ("NetworkPolicy", "raftq-node-proxy-egress")}
    assert selecting == OWN_OBJECTS | policies


def test_container_differs_from_the_members_only_in_its_agents_readiness_and_resources(deployment: Deployment) -> None:
    chart = render(deployment, proxy={"extraArgs": ["--wait=3"]}, **HARDENED)
    pod = pod_of(chart)["spec"]
    [own], members = pod["containers"], chart.pod()["spec"]["containers"][-1]
    assert {key for key in own | members if own[key] != members[key]} == {"args", "env", "readinessProbe", "resources"}
    assert [each for each in own["args"] if each not in members["args"]] == ["--headless"]
    assert environment(own) == environment(members) | {
        "POD_NAMESPACE": {"fieldRef": {"fieldPath": "metadata.namespace"}},
        "RAFTQ_SERVER": "https://raftq-headless.$(POD_NAMESPACE).svc:7480",
    }
    assert own["readinessProbe"]["httpGet"]["path"] == "/readyz?agent=recent"
    assert pod["automountServiceAccountToken"] is False
    assert "serviceAccountName" not in pod
    [volume] = pod["volumes"]
    keys = [item["key"] for source in volume["projected"]["sources"] for item in source["secret"]["items"]]
    assert sorted(keys) == ["ca.crt", "token"]


def test_pods_have_their_own_values_instead_of_the_members(deployment: Deployment) -> None:
    preferred = [{"weight": 1, "preference": {"matchExpressions": [{"key": "fast", "operator": "Exists"}]}}]
    fields = {
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}},
        "nodeSelector": {"pool": "a"},
        "priorityClassName": "high",
        "tolerations": [{"key": "a", "operator": "Exists"}],
    }
    given = fields | {"podLabels": {"team": "a"}, "podAnnotations": {"a": "b"}, "resources": {"requests": {"cpu": 2}}}
    pull_secrets = [{"name": "registry"}]
    default = pod_of(render(deployment, imagePullSecrets=pull_secrets, **given))
    assert default["metadata"] == {"labels": LABELS, "annotations": {EVICTION: "false"}}
    assert {key: default["spec"][key] for key in fields.keys() & default["spec"].keys()} == {
        "nodeSelector": {"kubernetes.io/os": "linux"}
    }
    assert default["spec"]["imagePullSecrets"] == pull_secrets
    assert default["spec"]["containers"][0]["resources"]["requests"]["cpu"] == "50m"

    own = pod_of(render(deployment, nodeProxy=given | {"enabled": True}))
    assert own["metadata"] == {"labels": LABELS | {"team": "a"}, "annotations": {EVICTION: "false", "a": "b"}}
    fields["nodeSelector"] |= default["spec"]["nodeSelector"]
    assert {key: own["spec"][key] for key in fields} == fields
    assert own["spec"]["containers"][0]["resources"]["requests"]["cpu"] == 2


@pytest.mark.parametrize("missing", ["nodeProxy", "nodeProxy.fallback"])
def test_reused_values_give_the_same_proxies(deployment: Deployment, tmp_path: Path, missing: str) -> None:
    """`helm upgrade --reuse-values` replaces the chart's defaults with those of the running version."""
    chart = copy_with_reused_values(tmp_path / "chart", [missing, "service.localAnnotations"])
    reused, current = render(deployment, chart=chart), render(deployment)
    for kind, name in OWN_OBJECTS:
        assert reused.one(kind, name) == current.one(kind, name)


def test_null_removes_a_default(deployment: Deployment) -> None:
    values = {"enabled": True, "nodeSelector": {"kubernetes.io/os": None}, "resources": {"limits": None}}
    pod = pod_of(render(deployment, nodeProxy=values))["spec"]
    assert "nodeSelector" not in pod
    assert "limits" not in pod["containers"][0]["resources"]


def test_upgrade_replaces_all_pods_at_once_and_a_stop_omits_them(deployment: Deployment) -> None:
    strategy = render(deployment).one("DaemonSet")["spec"]["updateStrategy"]
    assert strategy["rollingUpdate"] == {"maxSurge": "100%", "maxUnavailable": 0}
    assert render(deployment, replicaCount=0).names() & OWN_OBJECTS == {("Service", "raftq-leader-local")}


def test_closed_members_admit_the_proxies_which_admit_nobody(deployment: Deployment) -> None:
    chart = render(deployment, networkPolicy=CLOSED | {"egress": {"enabled": True}})
    members = chart.one("NetworkPolicy", "raftq")
    assert {port for port in (1883, 7400, 7480, 7481, 17883) if allowed(members, port, LABELS)} == {1883, 7480}
    own = chart.one("NetworkPolicy", "raftq-node-proxy")["spec"]
    assert (own["policyTypes"], own.get("ingress")) == (["Ingress"], None)
    to_members, dns = chart.one("NetworkPolicy", "raftq-node-proxy-egress")["spec"]["egress"]
    assert to_members == {
        "to": [{"podSelector": members["spec"]["podSelector"]}],
        "ports": [{"port": 7480}, {"port": 1883}],
    }
    assert {each["port"] for each in dns["ports"]} == {53}


def test_policies_allow_a_mesh_what_they_allow_it_for_the_members(deployment: Deployment) -> None:
    chart = render(deployment, networkPolicy=CLOSED | {"egress": {"enabled": True}, "meshes": ["istio"]})
    rules = {each["metadata"]["name"]: each["spec"] for each in chart if each["kind"] == "NetworkPolicy"}
    assert rules["raftq-node-proxy"]["ingress"] == rules["raftq"]["ingress"][-1:]
    assert rules["raftq-node-proxy-egress"]["egress"][-1] == rules["raftq-egress"]["egress"][-1]
    assert {"port": 15008} in rules["raftq-node-proxy-egress"]["egress"][0]["ports"]


def test_proxies_of_open_members_are_open_and_the_user_can_decline_all_policies(deployment: Deployment) -> None:
    assert render(deployment).one("NetworkPolicy", "raftq-node-proxy")["spec"]["ingress"] == [{}]
    declined = render(deployment, networkPolicy={"enabled": False})
    assert [each for each in declined if each["kind"] == "NetworkPolicy"] == []


def test_policies_of_the_proxies_do_not_close_another_release(deployment: Deployment) -> None:
    other = render(deployment, release="other", networkPolicy=CLOSED | {"egress": {"enabled": True}})
    policies = [each for each in other if each["kind"] == "NetworkPolicy"]
    assert ("NetworkPolicy", "raftq") not in beside(deployment, *policies, **ON).names()


def test_users_policy_for_the_proxies_is_never_defeated_silently(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    spec = {"podSelector": {"matchLabels": LABELS}, "policyTypes": ["Ingress"]}
    users = {"kind": "NetworkPolicy", "metadata": {"name": "only-our-clients", "namespace": "here"}, "spec": spec}
    assert is_closed(beside(deployment, users, **ON))

    running = [each for each in render(deployment) if each["kind"] == "NetworkPolicy"]
    for each in running:
        owner = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
        each["metadata"]["annotations"] = owner
    assert "raftq-node-proxy" not in beside(deployment, *running, chart=chart_with_notes, **ON).notes()
    assert "only-our-clients" in beside(deployment, *running, users, chart=chart_with_notes, **ON).notes()


@PROMETHEUS.mark
def test_both_ways_of_scraping_see_the_pods_only_as_proxies(deployment: Deployment, tmp_path: Path) -> None:
    chart = render(deployment, monitoring={"podMonitor": {"enabled": True, "interval": "15s"}})
    pods = [
        template | {"metadata": template["metadata"] | {"name": name, "namespace": "here"}}
        for name, template in (("member", chart.pod()), ("node", pod_of(chart)))
    ]
    pods = [each | {"status": {"phase": "Running", "podIP": "10.0.0.1"}} for each in pods]
    (tmp_path / "values.json").write_text(json.dumps(ON))
    jobs = without_operator.render("raftq", "here", [tmp_path / "values.json"])["prometheus.yaml"]["scrape_configs"]
    assert jobs == [without_operator.scrape_config(chart.one("PodMonitor"), index) for index in (0, 1)]
    default_jobs = without_operator.render("raftq", "here")["prometheus.yaml"]["scrape_configs"]
    assert default_jobs == jobs, "the shipped file must work without the user's values"
    agents, proxies = (scraped(job, pods, tmp_path) for job in jobs)
    assert [each["pod"] for each in agents] == ["member"]
    assert sorted((each["pod"], each["proxy_cluster"]) for each in proxies) == [("member", "raftq"), ("node", "raftq")]
    assert not any({"cluster", "raftq_cluster"} & each.keys() for each in proxies)
