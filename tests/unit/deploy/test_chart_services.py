"""The chart's Services: which pods they select, and which ports they have."""

import pytest

from tests.support.deploy.rendered_chart import Deployment, environment, selected


def test_services_route_to_whom_they_name(deployment: Deployment) -> None:
    chart = deployment.template()
    labels = chart.pod()["metadata"]["labels"]
    assert "role" not in labels
    leader, follower = {**labels, "role": "leader"}, {**labels, "role": "follower"}

    def routes(name: str, pod: dict[str, str]) -> bool:
        return selected(chart.one("Service", name)["spec"]["selector"], pod)

    assert [routes("raftq-leader", pod) for pod in (labels, leader, follower)] == [False, True, False]
    assert [routes("raftq-followers", pod) for pod in (labels, leader, follower)] == [False, False, True]
    assert [routes("raftq", pod) for pod in (labels, leader, follower)] == [True, True, True]
    assert [routes("raftq-headless", pod) for pod in (labels, leader, follower)] == [True, True, True]


def test_only_discovery_sees_pods_that_are_not_ready(deployment: Deployment) -> None:
    chart = deployment.template()
    unready = {
        each["metadata"]["name"]
        for each in chart
        if each["kind"] == "Service" and each["spec"]["publishNotReadyAddresses"]
    }
    assert unready == {"raftq-headless"}
    assert chart.one("Service", "raftq-headless")["spec"]["clusterIP"] == "None"


SERVICES = {
    "raftq": "",
    "raftq-leader": "leader",
    "raftq-leader-direct": "direct",
    "raftq-followers": "followers",
    "raftq-headless": "headless",
}
"""The name of each Service, and the prefix of its chart values."""


def own_value(service: str, name: str) -> str:
    return SERVICES[service] + name.capitalize() if SERVICES[service] else name


def test_a_label_tells_the_services_apart(deployment: Deployment) -> None:
    chart = deployment.template()
    components = {
        name: chart.one("Service", name)["metadata"]["labels"]["app.kubernetes.io/component"] for name in SERVICES
    }
    assert components == {"raftq": "members", **{name: key for name, key in SERVICES.items() if key}}


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize("field", ["annotations", "labels"])
def test_each_service_has_labels_and_annotations_of_its_own(deployment: Deployment, service: str, field: str) -> None:
    chart = deployment.template(service={own_value(service, field): {"a": "b"}})
    marked = {name for name in SERVICES if chart.one("Service", name)["metadata"].get(field, {}).get("a") == "b"}
    assert marked == {service}


def test_all_services_have_the_given_ip_families(deployment: Deployment) -> None:
    families = {"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6", "IPv4"]}
    chart = deployment.template(service=families)
    for name in SERVICES:
        assert families.items() <= chart.one("Service", name)["spec"].items()


def test_more_ports_reach_an_application_through_the_leader(deployment: Deployment) -> None:
    port = {"name": "sql", "port": 5432, "targetPort": 5432}
    chart = deployment.template(service={"extraPorts": [port]})
    for name in ("raftq", "raftq-leader", "raftq-leader-direct", "raftq-followers"):
        assert port in chart.one("Service", name)["spec"]["ports"]
    assert port not in chart.one("Service", "raftq-headless")["spec"]["ports"]


def test_headless_service_lists_each_target_of_the_proxy_once_as_tcp(deployment: Deployment) -> None:
    ports = [{"name": f"proxy-{n}", "port": 9000 + n, "targetPort": each} for n, each in enumerate([8080, 5432, 8080])]
    headless = deployment.template(proxy={"ports": ports}).one("Service", "raftq-headless")["spec"]["ports"]
    assert headless[2:] == [
        {"name": f"tcp-{each}", "port": each, "targetPort": each, "appProtocol": "tcp"} for each in (8080, 5432)
    ]


def test_leader_writes_the_ports_in_the_pod_into_its_slice(deployment: Deployment) -> None:
    application = {"name": "application", "image": "x", "ports": [{"name": "sql", "containerPort": 5432}]}
    ports = [
        {"name": "postgres", "port": 1, "targetPort": "sql"},
        {"name": "dns", "port": 2, "targetPort": 53, "protocol": "UDP"},
        {"name": "same", "port": 3},
        {"name": "again", "port": 4, "targetPort": "http"},
    ]
    given = environment(deployment.template(service={"extraPorts": ports}, extraContainers=[application]).agent())
    assert given["RAFTQ_DIRECT_ROUTE"] == "raftq-leader-direct"
    assert given["RAFTQ_DIRECT_ROUTE_PORTS"] == "http=7480,postgres=5432/TCP,dns=53/UDP,same=3/TCP,again=7480/TCP"


def test_only_the_direct_service_gets_numbers_for_named_target_ports(deployment: Deployment) -> None:
    application = {"name": "application", "image": "x", "ports": [{"name": "sql", "containerPort": 5432}]}
    port = {"name": "postgres", "port": 1, "targetPort": "sql", "appProtocol": "tcp"}
    chart = deployment.template(service={"extraPorts": [port]}, extraContainers=[application])
    api, named = chart.one("Service", "raftq-leader")["spec"]["ports"]
    assert named == port
    numbered = [api | {"targetPort": 7480}, port | {"targetPort": 5432}]
    assert chart.one("Service", "raftq-leader-direct")["spec"]["ports"] == numbered


def test_no_pod_has_the_labels_of_the_direct_service(deployment: Deployment) -> None:
    """This holds even if Kustomize adds labels to all selectors and pods."""
    chart = deployment.template()
    selector = chart.one("Service", "raftq-leader-direct")["spec"]["selector"]
    assert selector.keys() - chart.pod()["metadata"]["labels"].keys()


def test_direct_service_has_the_labels_by_which_policies_select_the_pods(deployment: Deployment) -> None:
    chart = deployment.template()
    selector = chart.one("Service", "raftq-leader-direct")["spec"]["selector"]
    assert selector.items() > chart.one("StatefulSet")["spec"]["selector"]["matchLabels"].items()


def test_another_key_carries_the_role_everywhere(deployment: Deployment) -> None:
    chart = deployment.template(roleLabel="example.com/duty", podLabels={"role": "database"})
    assert chart.one("Service", "raftq-leader")["spec"]["selector"]["example.com/duty"] == "leader"
    assert chart.one("Service", "raftq-followers")["spec"]["selector"]["example.com/duty"] == "follower"
    assert environment(chart.agent())["RAFTQ_LABEL_KEY"] == "example.com/duty"
    assert chart.pod()["metadata"]["labels"]["role"] == "database"
