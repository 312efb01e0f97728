"""The value `proxy.ports` adds the proxy as a sidecar."""

from typing import Any

import pytest
from typer.main import get_command

from raftq_k8s.cli.app import load_application
from tests.support.cli.stuck_objects import advised_values, findings, ready_pod
from tests.support.deploy.rendered_chart import Deployment, Object, Objects, Refused

WEB = {"name": "web", "image": "web", "ports": [{"name": "web", "containerPort": 8080}, {"containerPort": 9090}]}
WEB_PORT = {"name": "web-proxy", "port": 8081, "targetPort": 8080}
PORTS = [WEB_PORT, {"name": "redis-proxy", "port": 16379, "targetPort": 6379}]
TLS = {"enabled": True, "only": True, "secretName": "certificate"}


def render(deployment: Deployment, **values: Any) -> Objects:
    return deployment.template(**{"extraContainers": [WEB], "proxy": {"ports": PORTS}, **values})


def proxy_of(chart: Objects) -> Object:
    return next(each for each in chart.pod()["spec"]["containers"] if each["name"] == "raftq-proxy")


def environment(container: Object) -> dict[str, str]:
    return {each["name"]: each["value"] for each in container["env"] if "value" in each}


def mounted_files(chart: Objects) -> dict[str, tuple[str, str, bool]]:
    """Return the Secret and key of each file that the proxy can read, and whether the pod starts without the file."""
    volumes = {each["name"]: each for each in chart.pod()["spec"]["volumes"]}
    return {
        f"{mount['mountPath']}/{item['path']}": (secret["name"], item["key"], secret.get("optional", False))
        for mount in proxy_of(chart).get("volumeMounts", [])
        for secret in (source["secret"] for source in volumes[mount["name"]]["projected"]["sources"])
        for item in secret["items"]
    }


def test_one_restricted_container_serves_all_ports(deployment: Deployment) -> None:
    chart = render(deployment)
    proxy = proxy_of(chart)
    assert [each["name"] for each in chart.pod()["spec"]["containers"]] == ["agent", "web", "raftq-proxy"]
    assert proxy["args"][:5] == ["proxy", "--listen=:8081", "--port=8080", "--listen=:16379", "--port=6379"]
    assert (proxy["image"], proxy["securityContext"]) == (chart.agent()["image"], chart.agent()["securityContext"])
    assert mounted_files(chart) == {}


@pytest.mark.parametrize("values", [{}, {"startupProbe": {"failureThreshold": 900}}])
def test_proxy_has_as_long_to_start_as_the_agent(deployment: Deployment, values: Object) -> None:
    chart = render(deployment, **values)
    proxy = proxy_of(chart)
    assert proxy["startupProbe"] == chart.agent()["startupProbe"] | {"httpGet": proxy["livenessProbe"]["httpGet"]}


def test_probes_give_a_busy_proxy_as_long_to_answer_as_a_live_agent(deployment: Deployment) -> None:
    chart = render(deployment)
    for probe in ("readinessProbe", "livenessProbe"):
        assert proxy_of(chart)[probe]["timeoutSeconds"] >= chart.agent()["livenessProbe"]["timeoutSeconds"]


def test_values_that_doctor_suggests_remove_only_the_inherited_cpu_limit(deployment: Deployment) -> None:
    limited = {"limits": {"cpu": "100m"}}
    [finding] = findings([ready_pod(0) | {"spec": render(deployment, resources=limited).pod()["spec"]}])
    suggested = advised_values(finding.advice)["proxy"]["resources"]
    repaired = render(deployment, resources=limited, proxy={"ports": PORTS, "resources": suggested})
    assert proxy_of(repaired)["resources"] == proxy_of(render(deployment))["resources"]


def test_command_accepts_the_arguments_and_the_users_option_wins(deployment: Deployment) -> None:
    name, *arguments = proxy_of(render(deployment, proxy={"ports": PORTS, "extraArgs": ["--close-after=2"]}))["args"]
    command = get_command(load_application()).commands[name]
    options = command.make_context(name, arguments).params
    assert (options["close_after"], options["follow_held_label"]) == (2, True)


def test_hardened_proxy_gets_only_the_api_token_and_the_ca(deployment: Deployment) -> None:
    chart = render(deployment, tls=TLS, auth={"reads": True, "adminToken": True})
    given = environment(proxy_of(chart))
    assert mounted_files(chart) == {
        given["RAFTQ_TOKEN_FILE"]: ("raftq-auth", "token", True),
        given["RAFTQ_CA_FILE"]: ("certificate", "ca.crt", False),
    }
    assert given["RAFTQ_SERVER"].startswith("https:")
    assert given["RAFTQ_HTTP_TLS_SERVER_NAME"] == "raftq.here.svc"


def test_proxy_uses_the_users_token_and_a_public_certificate(deployment: Deployment) -> None:
    chart = render(deployment, tls=TLS | {"publicName": "a.example.org"}, auth={"reads": True, "secretName": "mine"})
    assert list(mounted_files(chart).values()) == [("mine", "token", True)]
    assert environment(proxy_of(chart))["RAFTQ_HTTP_TLS_SERVER_NAME"] == "a.example.org"


@pytest.mark.parametrize(
    ("values", "hook"),
    [
        ({"drainSeconds": 0}, {"sleep": {"seconds": 3}}),
        ({"drainSeconds": 90, "extraArgs": ["--application-mode=exclusive"]}, {"sleep": {"seconds": 90}}),
        ({"drainSeconds": 90, "kubernetes": "1.29.0"}, {"exec": {"command": ["sleep", "90"]}}),
    ],
)
def test_proxy_drains_even_if_the_application_gets_no_hook(
    deployment: Deployment, values: Object, hook: Object
) -> None:
    chart = render(deployment, **values)
    assert proxy_of(chart)["lifecycle"] == {"preStop": hook}
    assert chart.pod()["spec"]["terminationGracePeriodSeconds"] > values["drainSeconds"] + 1


def test_direct_route_can_lead_to_the_proxy(deployment: Deployment) -> None:
    chart = render(deployment, service={"extraPorts": [{"name": "web", "port": 80, "targetPort": "web-proxy"}]})
    assert environment(chart.agent())["RAFTQ_DIRECT_ROUTE_PORTS"] == "http=7480,web=8081/TCP"


def test_proxy_is_scraped_over_plain_http_and_without_the_label_of_the_members(deployment: Deployment) -> None:
    monitoring = {"podMonitor": {"enabled": True, "interval": "15s"}}
    chart = render(deployment, monitoring=monitoring, tls=TLS, auth={"metricsToken": True})
    _, endpoint = chart.one("PodMonitor")["spec"]["podMetricsEndpoints"]
    assert [each["targetLabel"] for each in endpoint.pop("relabelings")] == ["proxy_cluster"]
    assert endpoint == {"port": "proxy-metrics", "path": "/metrics", "interval": "15s"}
    assert {"name": "proxy-metrics", "containerPort": 7481} in proxy_of(chart)["ports"]
    assert "--metrics-listen=:7481" in proxy_of(chart)["args"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("port", port) for port in (7480, 7481, 9090, 6379, 16379)),
        *(("name", name) for name in ("http", "web", "redis-proxy")),
        *(("targetPort", port) for port in (7400, 8081)),
    ],
)
def test_port_or_name_that_is_taken_is_refused(deployment: Deployment, key: str, value: object) -> None:
    with pytest.raises(Refused) as refused:
        render(deployment, proxy={"ports": [WEB_PORT | {key: value}, PORTS[1]]})
    assert "proxy.ports" in refused.value.chart_message
    assert str(value) in refused.value.chart_message


@pytest.mark.parametrize("arguments", [["--close-after=3.5"], ["--close-after=1", "--close-after", "4", "--wait=1"]])
def test_closing_delay_must_fit_into_the_drain_time(deployment: Deployment, arguments: list[str]) -> None:
    proxy = {"ports": PORTS, "extraArgs": arguments}
    with pytest.raises(Refused, match=r"--close-after.*drainSeconds"):
        render(deployment, proxy=proxy)
    assert proxy_of(render(deployment, proxy=proxy, drainSeconds=4))["args"][-1] == arguments[-1]
