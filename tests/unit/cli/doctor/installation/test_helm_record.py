import pytest

from raftq_k8s.cli.common.suggestions import select
from raftq_k8s.cli.doctor.installation.helm_record import check_record, decode_record, unfinished_secrets
from raftq_k8s.kube.objects import ObjectMeta
from tests.support.cli.stuck_objects import SHOP, advised_steps, advised_values, encode_record, helm_record


@pytest.fixture(autouse=True)
def in_shop():
    select(SHOP)


def secret(name, revision, status):
    labels = {"name": name, "owner": "helm", "status": status, "version": str(revision)}
    return ObjectMeta(f"sh.helm.release.v1.{name}.v{revision}", "uid", "1", labels)


def check(status, description=""):
    return check_record(decode_record(helm_record(status, description)), is_running=False)


def test_reason_of_the_failure_is_told():
    found = check("failed", 'Release "raftq" failed: context deadline exceeded')
    assert 'Release "raftq" failed: context deadline exceeded' in found.found
    assert advised_steps(found.advice) == []


def test_right_that_the_account_may_not_grant_is_not_needed():
    description = (
        'Release "raftq" failed: roles.rbac.authorization.k8s.io "raftq-leader-direct" is forbidden: user "jane" is '
        "attempting to grant RBAC permissions not currently held:\n"
        '{APIGroups:["discovery.k8s.io"], Resources:["endpointslices"], Verbs:["create" "patch" "delete"]}'
    )
    assert advised_values(check("failed", description).advice) == {"directRoute": {"enabled": False}}


@pytest.mark.parametrize(
    ("roles", "features"),
    [
        (["shop.raftq-leader-services"], ["leaderServices"]),
        (["shop.raftq-leader-services", "raftq-leader-direct"], ["directRoute", "leaderServices"]),
        (["raftq-bridge", "raftq-leader-direct"], ["directRoute", "bridge"]),
        (["raftq", "raftq-leader-direct"], []),
    ],
)
def test_only_the_features_whose_roles_were_refused_are_disabled(roles, features):
    refusal = 'roles.rbac.authorization.k8s.io "{}" is forbidden: … Resources:["endpointslices"]'
    advice = check("failed", " && ".join(map(refusal.format, roles))).advice
    assert (advised_values(advice) or {}) == {each: {"enabled": False} for each in features}
    assert "administrator" in advice


@pytest.mark.parametrize(("status", "undo"), [("pending-install", "uninstall"), ("pending-upgrade", "rollback")])
def test_interrupted_helm_has_to_be_undone(status, undo):
    assert check(status).advice.endswith(f"helm --namespace shop {undo} raftq")


def test_only_the_latest_revision_counts():
    secrets = [secret("raftq", 10, "deployed"), secret("raftq", 9, "failed"), secret("web", 1, "pending-install")]
    assert unfinished_secrets(secrets) == ["sh.helm.release.v1.web.v1"]


@pytest.mark.parametrize(
    ("data", "error"),
    [(b"abc", "padding"), (b"none", "gzip"), (b"H4sI", "ended"), (encode_record([]), "object")],
    ids=["no base64", "no gzip", "cut off", "a list"],
)
def test_record_of_another_kind_is_an_error(data, error):
    with pytest.raises(ValueError, match=error):
        decode_record(data)


def test_parent_chart_gets_no_lines_with_the_values_of_the_subchart():
    info = {"status": "failed", "description": 'roles.rbac.authorization.k8s.io "web-raftq-leader-direct" is forbidden'}
    record = decode_record(encode_record({"name": "web", "info": info, "chart": {"metadata": {"name": "web"}}}))
    advice = check_record(record, is_running=False).advice
    assert ("directRoute.enabled" in advice, advised_values(advice)) == (True, None)
