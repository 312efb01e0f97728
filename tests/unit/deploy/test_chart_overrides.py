"""The chart refuses the agent settings in `extraArgs` and `extraEnv` that contradict its other objects."""

from pathlib import Path

import pytest

from raftq_k8s.config.loader import all_settings, load_config
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Refused, environment

BACKUP = {"backup": {"enabled": True, "upload": {"image": "rclone"}}}
SCRAPED = {"monitoring": {"podMonitor": {"enabled": True}}}
PROXY = {"leaderPorts": [8080]}
READS = {"auth": {"reads": True}}


def variable(name: str, value: object) -> Object:
    return {"extraEnv": [{"name": name, "value": value}]}


def refusal(deployment: Deployment, values: Object) -> str:
    with pytest.raises(Refused) as refused:
        deployment.template(**values)
    return refused.value.chart_message


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
@pytest.mark.parametrize(
    "values",
    [
        {"extraArgs": ["--auth-reads=on"]},
        {"extraArgs": ["--auth-reads", " ON "]},
        {"extraArgs": ["--auth-reads=off", "--auth-reads", "on"]},
        {"extraArgs": ["--auth-reads=$(READS)"]},
        variable("RAFTQ_AUTH_READS", True),
        variable("RAFTQ_AUTH_READS ", "On"),
        {"extraEnv": [{"name": "RAFTQ_AUTH_READS", "valueFrom": {"configMapKeyRef": {"name": "a", "key": "b"}}}]},
        READS | variable("RAFTQ_AUTH_READS", ""),
    ],
    ids=str,
)
def test_every_spelling_of_a_contradiction_is_refused(deployment: Deployment, values: Object) -> None:
    assert "auth.reads" in refusal(deployment, values)


CONTRADICTIONS = [
    ("--data=/tmp", {}, "/data"),
    ("--raft-port=1", {}, "7400"),
    ("--http-port=1", {}, "service.port"),
    ("--raft-host=127.0.0.1", {}, "RAFTQ_RAFT_HOST"),
    ("--raft-host=", {"peers": {"authentication": "none"}}, "RAFTQ_RAFT_HOST"),
    ("--http-host=[::1]", {}, "probes"),
    ("--http-host=$(POD_IP)", PROXY, "proxy"),
    ("--name=other-0", {}, "fullnameOverride"),
    ("--namespace=other", {}, "RAFTQ_NAMESPACE"),
    ("--service=other", {}, "raftq-headless"),
    ("--first-ordinal=1", {}, "ordinalsStart"),
    ("--pod-selector=app=other", {}, "RAFTQ_POD_SELECTOR"),
    ("--label-key=Role", {}, "roleLabel"),
    ("--kubernetes=OFF", {}, "RAFTQ_KUBERNETES"),
    ("--config=/mine.toml", {"nofailover": [2]}, "nofailover"),
    ("--direct-route=", {}, "directRoute.enabled"),
    ("--direct-route-ports=web=80", {}, "leaderPorts"),
    ("--leader-services=shop", {}, "leaderServices"),
    ("--release-leases=shop/jobs", {}, "releaseLeases"),
    ("--pod-token-review=on", {}, "auth.tokenReview"),
    ("--auth-secret=/mine", {}, "raftq-auth"),
    ("--auth-secret-name=mine", {}, "auth.secretName"),
    ("--auth-copies=$(MEMORY)", {}, "RAFTQ_AUTH_COPIES"),
    ("--peer-secret-file=", {}, "peers.authentication"),
    ("--tls-cert=", {"peers": {"authentication": "tls", "secretName": "mine"}}, "peers.authentication"),
    ("--auth-writes=on", BACKUP | {"auth": {"enabled": False}}, "auth.enabled"),
    ("--token-file=/mine", BACKUP, "auth.secretName"),
    ("--token-file=/mine", READS, "auth.secretName"),
    ("--metrics-token-file=/mine", SCRAPED, "auth.metricsToken"),
    ("--http-tls-only=on", {}, "tls.only"),
    ("--http-tls-only=off", {"tls": {"only": True}}, "tls.only"),
    ("--http-tls-cert=", {"tls": {"enabled": True}}, "tls.enabled"),
    ("--http-tls-key=/mine", {}, "tls.secretName"),
]


@pytest.mark.parametrize(("option", "values", "named"), CONTRADICTIONS, ids=str)
def test_contradiction_is_refused_with_its_remedy(
    deployment: Deployment, option: str, values: Object, named: str
) -> None:
    message = refusal(deployment, values | {"extraArgs": [option]})
    assert option.partition("=")[0] in message
    assert named in message


def test_contradictions_are_settings_of_the_agent() -> None:
    flags = {"--config", *(each.flag for each in all_settings().values())}
    assert {option.partition("=")[0] for option, _, _ in CONTRADICTIONS} <= flags


@pytest.mark.parametrize("file", ["values.yaml", "values-hardened.yaml", "ci/everything-values.yaml"])
def test_options_may_repeat_what_the_chart_sets(deployment: Deployment, file: str) -> None:
    flags = {each.variable: each.flag for each in all_settings().values()} | {"RAFTQ_CONFIG": "--config"}
    variables = environment(deployment.template(files=(CHART / file,)).agent())
    options = [f"{flags[name]}={value}" for name, value in variables.items() if isinstance(value, str)]
    assert deployment.template(files=(CHART / file,), extraArgs=options).agent()["args"] == ["agent", *options]


@pytest.mark.parametrize(
    "values",
    [
        {"extraArgs": ["--http-port", "7480", "--data=/data/", "--kubernetes=auto", "--http-host=0.0.0.0"]},
        {"extraArgs": ["--auth-reads=on", "--auth-reads=OFF"]},
        {"extraArgs": ["--auth-reads=off"]} | variable("RAFTQ_AUTH_READS", "on"),
        READS | variable("RAFTQ_AUTH_READS", "on"),
        {"extraArgs": ["--leader-services=b, a"], "leaderServices": {"enabled": True, "namespaces": ["a", "b"]}},
        {"extraArgs": ["--leader-services=shop", "--pod-token-review=on"], "rbac": {"create": False}},
        {"extraArgs": ["--token-file=/mine", "--metrics-token-file=/mine", "--config=/mine.toml"]},
        BACKUP | {"extraArgs": ["--token-file=/etc/raftq/auth/token"]},
        {"extraArgs": ["--closed-port-tolerance-ms=2000", "--quorum-wait-ms=30000", "--body-limit-bytes=65536"]},
    ],
    ids=str,
)
def test_override_that_no_object_contradicts_is_accepted(deployment: Deployment, values: Object) -> None:
    assert deployment.template(**values).agent()["args"] == ["agent", *values.get("extraArgs", ())]


def test_grace_period_follows_an_override_of_the_profile(deployment: Deployment) -> None:
    fast, steady, overridden = (
        deployment.template(**values).pod()["spec"]["terminationGracePeriodSeconds"]
        for values in ({}, {"profile": "steady"}, {"extraArgs": ["--profile", "Steady"]})
    )
    assert fast < steady == overridden


@pytest.mark.parametrize(
    ("values", "host"),
    [({}, "*"), ({"extraArgs": ["--raft-host=::"]}, "::"), (variable("RAFTQ_RAFT_HOST", "0.0.0.0"), "0.0.0.0")],
    ids=str,
)
def test_members_without_authentication_listen_on_all_addresses_by_default(
    deployment: Deployment, values: Object, host: str
) -> None:
    agent = deployment.template(peers={"authentication": "none"}, **values).agent()
    variables = {name: value for name, value in environment(agent).items() if isinstance(value, str)}
    assert load_config(agent["args"][1:], variables).raft_host == host


def test_notes_follow_the_overrides(deployment: Deployment, chart_with_notes: Path) -> None:
    notes = deployment.template(chart=chart_with_notes, extraArgs=["--ui=off", "--token-file=/mine"]).notes()
    assert not [text for text in ("/ui", ".data.token") if text in notes]
    assert "/mine" in notes
