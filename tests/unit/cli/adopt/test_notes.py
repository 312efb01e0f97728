"""What a person should know before the program runs in one of two pods."""

import pytest

from raftq_k8s.cli.adopt.guard import Program
from raftq_k8s.cli.adopt.notes import describe_effects, selects
from tests.support.cli.listed_deployments import (
    LIVENESS,
    autoscaler,
    budget,
    container,
    deployment,
    leader_service,
    service,
)

WEB = {"ports": [{"name": "web", "containerPort": 8080}]}
POD_IP = {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}


def notes(found, services=(), autoscalers=(), budgets=()):
    return [*describe_effects(found, Program("jobs"), services, autoscalers, budgets)]


@pytest.mark.parametrize(
    ("found", "note"),
    [
        (deployment(replicas=3), "in 3 pods at once today"),
        (deployment(replicas=0), "It is stopped today, and starts with the guard"),
        (deployment(container(), container("metrics")), "runs in both of them: metrics"),
        (deployment(pod={"initContainers": [container("migrate")]}), "runs in both of them: migrate"),
        (deployment(container(lifecycle={"preStop": {"sleep": {"seconds": 3}}})), "hooks run in both pods"),
        (deployment(pod={"volumes": [{"name": "x", "hostPath": {"path": "/x"}}]}), "x is a folder of the node"),
        (deployment(container(resources={"limits": {"memory": "64Mi"}})), "takes 30 MB of its memory limit of 64Mi"),
        (deployment(container(livenessProbe={"exec": {"command": ["true"]}})), "Nothing replaces its liveness probe"),
        (deployment(container(livenessProbe=LIVENESS | {"failureThreshold": 9}, **WEB)), "probe allowed 90 s"),
        (deployment(container(livenessProbe=LIVENESS, env=[POD_IP], **WEB)), "If it listens only at POD_IP"),
        (
            deployment(container(livenessProbe=LIVENESS, startupProbe=LIVENESS | {"failureThreshold": 60}, **WEB)),
            "has not answered 300 s after its start. Its probes allowed 630 s",
        ),
    ],
)
def test_effect_is_told(found, note):
    (told,) = notes(found)
    assert note in told


@pytest.mark.parametrize(
    ("beside", "note"),
    [
        ({"autoscalers": [autoscaler(maxReplicas=1)]}, "one pod only, so none waits: once it is guarded, set"),
        ({"autoscalers": [autoscaler(minReplicas=1)]}, "once it is guarded, set minReplicas to 2"),
        ({"budgets": [budget(minAvailable=2)]}, "kubectl drain waits"),
        ({"budgets": [budget(minAvailable="100%")]}, "kubectl drain waits"),
        ({"budgets": [budget(maxUnavailable=0)]}, "kubectl drain waits"),
        (
            {"services": [service(), leader_service()]},
            "kubectl --namespace shop annotate service jobs-leader raftq.io/follow=election/jobs",
        ),
    ],
)
def test_what_stays_beside_it_is_judged(beside, note):
    (told,) = notes(deployment(), **beside)
    assert note in told


@pytest.mark.parametrize(
    "beside",
    [
        {"autoscalers": [autoscaler(minReplicas=2)]},
        {"budgets": [budget(minAvailable=1)]},
        {"budgets": [budget(maxUnavailable="50%")]},
        {"budgets": [budget(maxUnavailable=0, selector={"matchLabels": {"app": "web"}})]},
        {"services": [service(), leader_service(**{"raftq.io/follow": "election/jobs"})]},
    ],
)
def test_nothing_is_told_where_all_is_well(beside):
    assert notes(deployment(), **beside) == []


@pytest.mark.parametrize(
    ("expression", "matches"),
    [
        ({"key": "app", "operator": "In", "values": ["jobs"]}, True),
        ({"key": "app", "operator": "NotIn", "values": ["jobs"]}, False),
        ({"key": "app", "operator": "Exists"}, True),
        ({"key": "app", "operator": "DoesNotExist"}, False),
    ],
)
def test_selector_may_have_expressions(expression, matches):
    assert selects({"matchExpressions": [expression]}, {"app": "jobs"}) == matches
