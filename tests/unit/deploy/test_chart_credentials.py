"""The chart refuses an upgrade that would split the members, lock out their clients, or expose the API token."""

from typing import Any

import pytest

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Refused, environment
from tests.support.deploy.reused_values import release_chart
from tests.support.prerequisites import HISTORY

pytestmark = [pytest.mark.slow, HISTORY.mark]

BACKUP: Object = {"backup": {"enabled": True, "volume": {"persistentVolumeClaim": {"claimName": "backups"}}}}
UPLOAD = {"backup": {"enabled": True, "upload": {"image": "rclone"}}}
OWN_SECRETS = {"auth": {"secretName": "tokens"}, "peers": {"secretName": "members"}}
OWN_CERTIFICATE = {"tls": {"enabled": True, "secretName": "mine"}}
NO_TLS = {"tls": {"enabled": False}}
PLAIN_TEXT: Object = {"extraArgs": ["--http-tls-cert="]}
METHODS = {
    "secret": {"authentication": "secret"},
    "tls": {"authentication": "tls", "secretName": "members"},
    "none": {"authentication": "none"},
}


def running(deployment: Deployment, *, is_ready: bool = True, **values: Any) -> list[Object]:
    """Return the StatefulSet, its pods and any CronJob of a Helm release with these values."""
    chart = deployment.template(**values)
    owner = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
    objects = [each for each in chart if each["kind"] in ("StatefulSet", "CronJob")]
    for each in objects:
        each["metadata"]["annotations"] = owner
    statefulset = chart.one("StatefulSet")
    replicas = statefulset["spec"]["replicas"]
    statefulset["status"] = {"readyReplicas": replicas if is_ready else 0}
    status = {
        "conditions": [{"type": "Ready", "status": str(is_ready)}],
        "containerStatuses": [{"name": "agent", "ready": is_ready}],
    }
    pod = {"kind": "Pod", "spec": chart.pod()["spec"], "status": status}
    return objects + [pod | {"metadata": {"name": f"raftq-{ordinal}"}} for ordinal in range(replicas)]


def released(deployment: Deployment, **values: Any) -> list[Object]:
    return running(deployment, chart=release_chart(), **values)


def refusal(deployment: Deployment, objects: list[Object], **values: Any) -> str:
    """Return the message with which the chart refuses an upgrade to these values, or an empty string."""
    with fake_cluster(*objects) as cluster:
        try:
            deployment.template(cluster=cluster, **values)
        except Refused as error:
            return error.chart_message
    return ""


# ----------------------------------------------------------------------------------------------- The backup job's token


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
def test_agents_without_tls_need_tls_or_consent_to_give_the_job_their_token(deployment: Deployment) -> None:
    before = released(deployment, **NO_TLS)
    message = refusal(deployment, before, **BACKUP, **NO_TLS)
    assert "`enabled: true` under `tls`" in message
    assert "`only: false` under `tls`" in message
    assert "`--http-tls-cert=`" in message
    assert refusal(deployment, before, **BACKUP, tls={"enabled": True, "only": False}) == ""
    assert refusal(deployment, before, **BACKUP, **NO_TLS, **PLAIN_TEXT) == ""
    assert refusal(deployment, before, **BACKUP, tls={"only": False}) == ""


def test_own_secrets_need_a_certificate_or_consent_to_give_the_job_its_token(deployment: Deployment) -> None:
    values = BACKUP | OWN_SECRETS
    before = released(deployment, **OWN_SECRETS)
    assert "tls.secretName" in refusal(deployment, before, **values)
    assert refusal(deployment, before, **values, tls=OWN_CERTIFICATE["tls"] | {"only": False}) == ""
    assert refusal(deployment, before, **values, **PLAIN_TEXT) == ""


@pytest.mark.parametrize("values", [{}, BACKUP, BACKUP | {"auth": {"enabled": False}}], ids=str)
def test_upgrade_without_tls_passes_if_it_exposes_no_new_token(deployment: Deployment, values: Object) -> None:
    assert refusal(deployment, released(deployment, **values, **NO_TLS), **values, **NO_TLS) == ""


@pytest.mark.parametrize("backup", [BACKUP, UPLOAD], ids=["volume", "upload"])
def test_consent_is_needed_only_once(deployment: Deployment, backup: Object) -> None:
    assert refusal(deployment, running(deployment, **backup, **PLAIN_TEXT), **backup, **NO_TLS) == ""


@pytest.mark.parametrize(
    ("before", "after"),
    [(NO_TLS, NO_TLS), (NO_TLS | BACKUP | {"auth": {"enabled": False}}, NO_TLS), (BACKUP, OWN_SECRETS)],
    ids=["backups are added", "the token is added", "own Secrets end TLS"],
)
def test_later_upgrade_may_not_begin_to_expose_the_token(deployment: Deployment, before: Object, after: Object) -> None:
    assert "`--http-tls-cert=`" in refusal(deployment, running(deployment, **before), **BACKUP, **after)


def test_token_is_protected_while_the_stateful_set_is_deleted(deployment: Deployment) -> None:
    rest = [each for each in released(deployment, **BACKUP) if each["kind"] != "StatefulSet"]
    assert "`--http-tls-cert=`" in refusal(deployment, rest, **BACKUP, **NO_TLS)


def test_false_turns_tls_off_where_it_cannot_be_a_reused_default(deployment: Deployment) -> None:
    assert refusal(deployment, [], **BACKUP, **NO_TLS) == ""
    assert refusal(deployment, running(deployment, **BACKUP), **BACKUP, **NO_TLS) == ""


def test_own_secrets_do_not_expose_the_token_without_access_to_the_cluster(deployment: Deployment) -> None:
    with pytest.raises(Refused, match=r"tls\.secretName"):
        deployment.template(**BACKUP, **OWN_SECRETS)
    for consent in (NO_TLS, PLAIN_TEXT, {"auth": {"secretName": "tokens", "reads": True}}):
        assert deployment.template(**BACKUP | OWN_SECRETS | consent).one("CronJob")


# ------------------------------------------------------------------------------------------------------------- tls.only


@pytest.mark.parametrize(
    ("before", "after", "is_refused"),
    [
        (NO_TLS, {}, True),
        (NO_TLS, {"secretName": "mine"}, True),
        (NO_TLS | {"replicaCount": 0}, {}, False),
        ({}, {}, False),
        (OWN_CERTIFICATE, {"secretName": "mine"}, False),
        (OWN_CERTIFICATE, {}, True),
    ],
    ids=str,
)
def test_running_agents_must_serve_a_certificate_before_they_require_tls(
    deployment: Deployment, before: Object, after: Object, is_refused: bool
) -> None:
    message = refusal(deployment, running(deployment, **before), tls=after | {"only": True})
    assert "`only: false` under `tls`" in message if is_refused else message == ""


@pytest.mark.parametrize(
    ("values", "is_refused"),
    [({}, True), ({"tls": {"only": False}}, False), ({"auth": {"enabled": False}}, False)],
    ids=str,
)
def test_upgrade_that_turns_tls_on_must_accept_the_plain_tokens_of_running_clients(
    deployment: Deployment, values: Object, is_refused: bool
) -> None:
    message = refusal(deployment, running(deployment, **NO_TLS), **values)
    assert "`only: false` under `tls`" in message if is_refused else message == ""


def test_certificate_in_extra_arguments_needs_plain_tokens_for_the_charts_own_clients(deployment: Deployment) -> None:
    own: Object = {"extraArgs": ["--http-tls-cert=/mine/tls.crt", "--http-tls-key=/mine/tls.key"]}
    before = running(deployment, **own)
    assert refusal(deployment, before, **own) == ""
    own["auth"] = {"reads": True}
    assert "tls.secretName" in refusal(deployment, before, **own)
    referenced = [{"name": "RAFTQ_HTTP_TLS_CERT", "valueFrom": {"configMapKeyRef": {"name": "mine", "key": "path"}}}]
    assert "tls.secretName" in refusal(deployment, before, auth=own["auth"], extraEnv=referenced)
    assert environment(deployment.template(**own, tls={"only": False}).agent())["RAFTQ_HTTP_TLS_ONLY"] == "off"


def test_hardened_installation_keeps_its_certificate(deployment: Deployment) -> None:
    source = {"secretName": "mine"}
    earlier, current = (chart / "values-hardened.yaml" for chart in (release_chart(), CHART))
    before = released(deployment, files=(earlier,), tls=source)
    for file in (earlier, current):
        assert refusal(deployment, before, files=(file,), tls=source) == ""
        after = deployment.template(files=(file,), tls=source).pod()["spec"]
        assert after["volumes"] == before[-1]["spec"]["volumes"]
    assert "tls.secretName" in refusal(deployment, before, files=(current,))


# ------------------------------------------------------------------------------------------------- peers.authentication


@pytest.mark.parametrize("new", METHODS)
@pytest.mark.parametrize("old", METHODS)
def test_running_members_keep_their_method(deployment: Deployment, old: str, new: str) -> None:
    message = refusal(deployment, released(deployment, peers=METHODS[old]), peers=METHODS[new])
    assert message == "" if old == new else f"`authentication: {old}` under `peers`" in message


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
def test_method_changes_with_a_stop(deployment: Deployment) -> None:
    tls = METHODS["tls"]
    assert "peers.authentication" in refusal(deployment, running(deployment), peers=tls)
    assert refusal(deployment, running(deployment), peers=tls, replicaCount=0) == ""
    assert refusal(deployment, running(deployment, replicaCount=0), peers=tls) == ""
    assert refusal(deployment, running(deployment, replicaCount=0), peers=tls, externalScaling=True) == ""


def test_method_of_an_installation_that_never_started_can_be_corrected(deployment: Deployment) -> None:
    assert refusal(deployment, running(deployment, is_ready=False, peers=METHODS["tls"])) == ""


def test_change_whose_rollout_hangs_can_be_undone(deployment: Deployment) -> None:
    statefulset, _, _, stuck = running(deployment, is_ready=False, peers=METHODS["tls"])
    statefulset["status"]["readyReplicas"] = 2
    assert refusal(deployment, [statefulset, *running(deployment)[1:3], stuck]) == ""


def test_secret_in_a_variable_of_the_user_is_no_change_of_method(deployment: Deployment) -> None:
    values = {"peers": METHODS["none"], "extraEnv": [{"name": "RAFTQ_PEER_SECRET_FILE", "value": "/mine"}]}
    assert refusal(deployment, released(deployment, **values), **values) == ""
