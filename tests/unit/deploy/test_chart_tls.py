"""The generated CA: when the agents use it, which of the chart's clients verify it, and who gets its key."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy.monitoring import without_operator
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Objects, environment

HARDENED = CHART / "values-hardened.yaml"
OWN_TOKEN = {"auth": {"secretName": "tokens"}}
OWN_SECRETS = OWN_TOKEN | {"peers": {"secretName": "members"}}
ALL_CLIENTS = {
    "tests": True,
    "backup": {"enabled": True, "upload": {"image": "rclone"}},
    "leaderPorts": [8080],
    "extraContainers": [{"name": "web", "image": "web"}],
    "nodeProxy": {"enabled": True},
    "networkPolicy": {"allowExternal": False},
    "monitoring": {"podMonitor": {"enabled": True}},
}
CLIENTS = {"backup", "member proxy", "node proxy", "test", "prometheus"}


def pods(chart: Objects) -> dict[str, Object]:
    """Return the spec of each pod, by the kind of its object."""
    templates = {
        "StatefulSet": chart.pod(),
        "DaemonSet": chart.one("DaemonSet")["spec"]["template"],
        "CronJob": chart.one("CronJob")["spec"]["jobTemplate"]["spec"]["template"],
        "Pod": chart.one("Pod"),
    }
    return {kind: template["spec"] for kind, template in templates.items()}


def clients_with_tls(chart: Objects) -> set[str]:
    specs = pods(chart)
    urls = {
        "backup": environment(specs["CronJob"]["initContainers"][0])["RAFTQ_SERVER"],
        "member proxy": environment(specs["StatefulSet"]["containers"][-1])["RAFTQ_SERVER"],
        "node proxy": environment(specs["DaemonSet"]["containers"][0])["RAFTQ_SERVER"],
        "test": specs["Pod"]["containers"][0]["command"][-1].partition('url = "')[2],
        "prometheus": chart.one("PodMonitor")["spec"]["podMetricsEndpoints"][0]["scheme"],
    }
    return {client for client, url in urls.items() if url.startswith("https")}


def secrets_of(volume: Object) -> Iterator[Object]:
    for source in (volume, *volume.get("projected", {}).get("sources", ())):
        if "secret" in source:
            yield source["secret"]


def readable_keys(pod: Object, container: Object) -> set[str]:
    """Return the keys of Secrets that a container gets. `*` stands for a whole Secret, or for the agent's volume."""
    mounted = {each["name"] for each in container.get("volumeMounts", ())}
    secrets = [each for volume in pod.get("volumes", ()) if volume["name"] in mounted for each in secrets_of(volume)]
    references = [each.get("valueFrom", {}).get("secretKeyRef") for each in container.get("env", ())]
    keys = {item["key"] for each in secrets for item in each.get("items", [{"key": "*"}])}
    return keys | {each["key"] for each in references if each} | ({"*"} if "data" in mounted else set())


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
@pytest.mark.parametrize(
    ("values", "certificate"),
    [
        ({}, "/data/raftq.tls.pem"),
        (OWN_TOKEN, "/data/raftq.tls.pem"),
        ({"peers": {"authentication": "tls", "secretName": "members"}}, "/data/raftq.tls.pem"),
        ({"peers": {"authentication": "none"}, "auth": {"enabled": False}}, "/data/raftq.tls.pem"),
        ({"files": (HARDENED,)}, "/data/raftq.tls.pem"),
        ({"tls": {"secretName": "mine"}}, "/etc/raftq/http-tls/tls.crt"),
        (OWN_SECRETS | {"tls": {"issuerRef": {"name": "mine"}}}, "/etc/raftq/http-tls/tls.crt"),
        (OWN_SECRETS, None),
        (OWN_TOKEN | {"peers": {"authentication": "none"}}, None),
        ({"tls": {"enabled": False}}, None),
        ({"extraArgs": ["--http-tls-cert", "/mine/tls.crt", "--http-tls-key", "/mine/tls.key"]}, None),
    ],
    ids=str,
)
def test_tls_is_on_where_a_certificate_is_available(
    deployment: Deployment, values: Object, certificate: str | None
) -> None:
    assert environment(deployment.template(**values).agent()).get("RAFTQ_HTTP_TLS_CERT") == certificate


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({}, {"backup"}),
        ({"auth": {"enabled": False}}, {"backup"}),
        ({"auth": {"reads": True}}, CLIENTS - {"prometheus"}),
        ({"auth": {"reads": True}, "tls": {"only": False}}, {"backup", "node proxy", "test"}),
        ({"auth": {"reads": True, "secretName": "tokens"}}, CLIENTS - {"prometheus"}),
        ({"auth": {"metricsToken": True}}, {"backup", "prometheus"}),
        ({"tls": {"only": True}}, CLIENTS),
        ({"files": (HARDENED,)}, CLIENTS),
        ({"files": (HARDENED,), "tls": {"secretName": "mine"}}, CLIENTS),
        ({"tls": {"secretName": "mine", "publicName": "raftq.example.org"}}, CLIENTS),
    ],
)
def test_clients_protect_tokens_and_data_with_tls_and_get_no_private_key(
    deployment: Deployment, values: Object, expected: set[str]
) -> None:
    chart = deployment.template(**ALL_CLIENTS, **values)
    assert clients_with_tls(chart) == expected
    keys = {
        (kind, container["name"]): readable_keys(pod, container)
        for kind, pod in pods(chart).items()
        for container in pod.get("initContainers", []) + pod["containers"]
    }
    assert keys.pop(("StatefulSet", "agent")) == {"*"}
    assert set().union(*keys.values()) <= {"token", "ca.crt", "tls.crt"}
    assert keys["CronJob", "upload"] == keys["StatefulSet", "web"] == set()


@pytest.mark.parametrize(("only", "setting"), [(None, None), (False, "off"), (True, "on")])
def test_agents_accept_plain_tokens_only_if_the_values_say_so(
    deployment: Deployment, only: bool | None, setting: str | None
) -> None:
    values = {} if only is None else {"tls": {"only": only}}
    assert environment(deployment.template(**values).agent()).get("RAFTQ_HTTP_TLS_ONLY") == setting


@pytest.mark.parametrize("kind", ["StatefulSet", "DaemonSet"])
def test_pods_start_before_the_agents_have_filled_the_secret(deployment: Deployment, kind: str) -> None:
    pod = pods(deployment.template(files=(HARDENED,), **ALL_CLIENTS))[kind]
    assert {each.get("optional") for volume in pod["volumes"] for each in secrets_of(volume)} == {True}
    assert "secretKeyRef" not in str(pod)
    assert readable_keys(pod, pod["containers"][-1]) == {"token", "ca.crt"}


def test_node_proxy_verifies_a_name_that_survives_a_restore_into_another_namespace(deployment: Deployment) -> None:
    [proxy] = pods(deployment.template(**ALL_CLIENTS, auth={"reads": True}))["DaemonSet"]["containers"]
    assert environment(proxy)["RAFTQ_HTTP_TLS_SERVER_NAME"] == "raftq"


def test_prometheus_without_an_operator_verifies_the_generated_ca(deployment: Deployment) -> None:
    config = without_operator.scrape_config(deployment.template(files=(HARDENED,), **ALL_CLIENTS).one("PodMonitor"))
    ca_file = "/etc/prometheus/secrets/raftq-auth/ca.crt"
    assert config["tls_config"] == {"ca_file": ca_file, "server_name": "raftq.here.svc"}


def test_credentials_follow_an_override_of_their_directory(deployment: Deployment) -> None:
    variables = environment(deployment.template(files=(HARDENED,), extraArgs=["--auth-copies=/memory/"]).agent())
    files = [Path(value) for value in variables.values() if "/raftq." in str(value)]
    assert [each.parent for each in files] == [Path("/memory")] * 7


def test_notes_show_how_to_use_https(deployment: Deployment, chart_with_notes: Path) -> None:
    notes = deployment.template(chart=chart_with_notes, service={"port": 80}).notes()
    assert all(text in notes for text in ("https://raftq.here.svc:80", "get secret raftq-auth", "raftq-ca.crt"))


def test_notes_do_not_offer_https_without_tls(deployment: Deployment, chart_with_notes: Path) -> None:
    notes = deployment.template(chart=chart_with_notes, **OWN_SECRETS).notes()
    assert "https" not in notes
    assert "docs/tls.md" in notes
