"""What a person should know before the program runs in one of two pods."""

import pytest

from raftq_k8s.cli.adopt.injection import AdoptedProgram, AgentsInfo
from raftq_k8s.cli.adopt.preflight import describe_effects, describe_limitations, selects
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
    return [*describe_effects(found, AdoptedProgram("jobs"), services, autoscalers, budgets)]


@pytest.mark.parametrize(
    ("found", "named"),
    [
        (deployment(replicas=3), ["3"]),
        (deployment(replicas=0), []),
        (deployment(container(), container("metrics")), ["metrics"]),
        (deployment(pod={"initContainers": [container("migrate")]}), ["migrate"]),
        (deployment(container(lifecycle={"preStop": {"sleep": {"seconds": 3}}})), []),
        (deployment(pod={"volumes": [{"name": "cache", "hostPath": {"path": "/x"}}]}), ["cache"]),
        (deployment(container(resources={"limits": {"memory": "64Mi"}})), ["30", "64Mi"]),
        (deployment(container(livenessProbe={"exec": {"command": ["true"]}})), []),
        (deployment(container(livenessProbe=LIVENESS | {"failureThreshold": 9}, **WEB)), ["90"]),
        (deployment(container(livenessProbe=LIVENESS, env=[POD_IP], **WEB)), ["POD_IP"]),
        (
            deployment(container(livenessProbe=LIVENESS, startupProbe=LIVENESS | {"failureThreshold": 60}, **WEB)),
            ["300", "630"],
        ),
    ],
    ids=[
        "three replicas",
        "stopped",
        "sidecar",
        "init container",
        "hook",
        "hostPath",
        "memory limit",
        "exec probe",
        "tolerant probe",
        "pod address",
        "startup probe",
    ],
)
def test_effect_is_told(found, named, snapshot):
    (told,) = notes(found)
    assert all(value in told for value in named)
    snapshot(told)


@pytest.mark.parametrize(
    ("beside", "named"),
    [
        ({"autoscalers": [autoscaler(maxReplicas=1)]}, ["maxReplicas"]),
        ({"autoscalers": [autoscaler(minReplicas=1)]}, ["minReplicas", "2"]),
        ({"budgets": [budget(minAvailable=2)]}, ["kubectl drain"]),
        ({"budgets": [budget(minAvailable="100%")]}, ["kubectl drain"]),
        ({"budgets": [budget(maxUnavailable=0)]}, ["kubectl drain"]),
        (
            {"services": [service(), leader_service()]},
            ["kubectl --namespace shop annotate service jobs-leader raftq.io/follow=election/jobs"],
        ),
    ],
    ids=["maxReplicas", "minReplicas", "minAvailable", "percentage", "maxUnavailable", "leader Service"],
)
def test_what_stays_beside_it_is_judged(beside, named, snapshot):
    (told,) = notes(deployment(), **beside)
    assert all(value in told for value in named)
    snapshot(told)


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


def test_hook_of_unknown_duration_is_named_with_the_option_to_set():
    _, told = notes(deployment(container(lifecycle={"preStop": {"exec": {"command": ["/drain"]}}})))
    assert all(value in told for value in ("preStop", "--stop-timeout", "30"))


def test_stop_signal_is_not_taken_for_a_hook():
    assert notes(deployment(container(lifecycle={"stopSignal": "SIGQUIT"}))) == []


@pytest.mark.parametrize(
    ("signal", "agents", "named"),
    [
        ("SIGKILL", AgentsInfo("http://a", "i"), ["SIGKILL"]),
        ("SIGQUIT", AgentsInfo("http://a", "i", is_outdated=True), ["0.3.0"]),
        ("SIGQUIT", AgentsInfo("https://a", "i"), ["--ca-configmap"]),
        ("SIGQUIT", AgentsInfo("https://a", "i", ca="PEM"), []),
    ],
)
def test_limitation_of_the_wrapper_is_told(signal, agents, named):
    told = describe_limitations(container(lifecycle={"stopSignal": signal}), agents, {})
    assert all(value in note for value, note in zip(named, told, strict=True))
