"""The permissions in the table `CONTROLLERS` agree with the Roles that the chart binds to the agents."""

import pytest

from raftq_k8s.agent.features import CONTROLLERS
from raftq_k8s.controllers.operator import ControllerInfo
from tests.support.deploy.rendered_chart import Deployment

NOT_FOR_CONTROLLERS = {
    ("get", "services"),  # granted together with list and watch
    ("get", "endpointslices"),
    ("route", "leaderservices"),  # checked by the admission policy that protects leader Services
}


def needed_by(controller: ControllerInfo) -> set[tuple[str, str]]:
    rules = [rule.replace(",", " ").split() for rule in controller.permissions.split(";") if rule.strip()]
    return {(verb, resource) for *verbs, resource in rules for verb in verbs}


@pytest.fixture
def granted(deployment: Deployment) -> set[tuple[str, str]]:
    """Return the verbs and resources of the agents' Roles, with all features enabled."""
    chart = deployment.template(releaseLeases=["shop/a"], leaderServices={"enabled": True}, auth={"tokenReview": True})
    bindings = [each for each in chart if each["kind"] in ("RoleBinding", "ClusterRoleBinding")]
    bound = {each["roleRef"]["name"] for each in bindings}
    roles = [each for each in chart if each["kind"] in ("Role", "ClusterRole") and each["metadata"]["name"] in bound]
    rules = [rule for role in roles for rule in role["rules"]]
    return {(verb, each.partition("/")[0]) for rule in rules for verb in rule["verbs"] for each in rule["resources"]}


def test_chart_grants_what_each_controller_needs(granted) -> None:
    missing = {each.setup.__module__: needed_by(each) - granted for each in CONTROLLERS if needed_by(each) - granted}
    assert missing == {}, "add these permissions to a Role in deploy/helm/raftq/templates, and run `make manifests`"


def test_chart_grants_nothing_that_no_controller_needs(granted) -> None:
    assert granted.difference(*map(needed_by, CONTROLLERS)) == NOT_FOR_CONTROLLERS
