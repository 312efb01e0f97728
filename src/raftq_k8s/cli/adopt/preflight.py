"""Builds the notes that warn the user about the side effects of `raftq adopt` and `raftq adopt --remove`."""

import re
from collections.abc import Iterator, Mapping, Sequence
from math import ceil
from typing import Any, Final

from raftq_k8s.cli.adopt.injection import AdoptedProgram, AgentsInfo, find_container, health_check, stop_signal
from raftq_k8s.cli.adopt.patches import Manifest
from raftq_k8s.cli.common.pod_shutdown import pre_stop_s, time_to_stop_s
from raftq_k8s.controllers.services.definition import FOLLOW_ANNOTATION, SOURCE_LABEL
from raftq_k8s.run.program_health import FIRST_TRIES, INTERVAL_S, TRIES

_WRAPPER_MB: Final = 30
_SMALL_LIMIT_MB: Final = 128
_SMALL_LIMIT: Final = re.compile(r"(\d+)Mi?")


def describe_effects(
    original: Manifest,
    program: AdoptedProgram,
    services: Sequence[Manifest],
    autoscalers: Sequence[Manifest],
    budgets: Sequence[Manifest],
) -> Iterator[str]:
    """Yield notes for the user on the side effects of adopting a Deployment.

    `autoscalers` are the HorizontalPodAutoscalers that scale this Deployment.
    """
    replicas = original["spec"].get("replicas", 1)
    if replicas > 1:
        yield f"The program currently runs in {replicas} pods. After the adoption, it will run in only one at a time."
    elif replicas == 0:
        yield "The Deployment is currently scaled to 0. Adopting it will start the program."
    yield from _describe_pod(original, program)
    yield from _describe_probe(find_container(original, program.container))
    template = original["spec"]["template"]
    labels = template["metadata"].get("labels") or {}
    namespace, name = original["metadata"]["namespace"], original["metadata"]["name"]
    for service in services:
        metadata, selector = service["metadata"], service["spec"].get("selector")
        if selector and selects({"matchLabels": selector}, labels):
            for leader in services:
                leads = (leader["metadata"].get("labels") or {}).get(SOURCE_LABEL) == metadata["name"]
                if leads and FOLLOW_ANNOTATION not in (leader["metadata"].get("annotations") or {}):
                    leader_name = leader["metadata"]["name"]
                    yield (
                        f"After the adoption, make the leader Service {leader_name} route to the pod that runs the "
                        f"program: kubectl --namespace {namespace} annotate service {leader_name} "
                        f"{FOLLOW_ANNOTATION}=election/{name}"
                    )
    yield from _describe_limits(labels, autoscalers, budgets)


def describe_limitations(container: Manifest, agents: AgentsInfo, chosen: Mapping[str, str]) -> Iterator[str]:
    """Yield notes on what the wrapper cannot take over. `chosen` are the wrapper's options that the user has chosen."""
    name = (container.get("lifecycle") or {}).get("stopSignal") or "SIGTERM"
    if name != "SIGTERM" and stop_signal(container, agents) is None and "--stop-signal" not in chosen:
        reason = "before version 0.3.0" if agents.is_outdated else "with this signal"
        yield (
            f"The container's stop signal is {name}, but raftq run does not support --stop-signal {reason}. When the "
            "program has to move to another pod, it will get SIGTERM."
        )
    if agents.has_tls and agents.ca is None and "--ca-file" not in chosen:
        yield (
            "The Helm release has no CA certificate of its own, so raftq run will verify the agents with the system's "
            "CA certificates. If the program's image has none, use --ca-configmap."
        )


def describe_removal(
    original: Manifest, services: Sequence[Manifest], autoscalers: Sequence[Manifest]
) -> Iterator[str]:
    """Yield notes for the user on the side effects of undoing a Deployment's adoption.

    `autoscalers` are the HorizontalPodAutoscalers that scale this Deployment.
    """
    namespace, election = original["metadata"]["namespace"], f"election/{original['metadata']['name']}"
    for each in autoscalers:
        if (most := each["spec"]["maxReplicas"]) > 1:
            yield (
                f"The autoscaler {each['metadata']['name']} may start up to {most} pods. Without raftq run, each pod "
                "will run the program."
            )
    for service in services:
        name = service["metadata"]["name"]
        if (service["metadata"].get("annotations") or {}).get(FOLLOW_ANNOTATION, "").strip() == election:
            yield (
                f"The leader Service {name} follows this singleton's election. After the adoption is undone, that "
                f"Service will have no endpoint. To stop following the election, run: kubectl --namespace {namespace} "
                f"annotate service {name} {FOLLOW_ANNOTATION}-"
            )


def _describe_pod(original: Manifest, program: AdoptedProgram) -> Iterator[str]:
    pod, container = original["spec"]["template"]["spec"], find_container(original, program.container)
    others = [each["name"] for each in pod["containers"] if each["name"] != program.container]
    others += [each["name"] for each in pod.get("initContainers") or ()]
    if others:
        yield f"These containers will run in both pods, including the standby: {', '.join(others)}."
    if {"postStart", "preStop"} & set(container.get("lifecycle") or ()):
        yield "The container's lifecycle hooks will run in both pods, including the standby."
    if pre_stop_s(container) is None:
        yield (
            "The kubelet subtracts the time of the preStop hook from the grace period, but raftq cannot tell how long "
            f"this hook takes. After the adoption, set the option --stop-timeout of raftq run to "
            f"{time_to_stop_s(pod, container)} minus the hook's seconds. Otherwise the kubelet may kill raftq run "
            "before it has reported the program's exit, which can delay the standby."
        )
    for volume in pod.get("volumes") or ():
        if "hostPath" in volume:
            yield (
                f"The volume {volume['name']} is a hostPath volume, so the standby pod will see different files if it "
                "runs on another node."
            )
    limit = ((container.get("resources") or {}).get("limits") or {}).get("memory")
    if (found := _SMALL_LIMIT.fullmatch(limit or "")) and int(found[1]) < _SMALL_LIMIT_MB:
        yield (
            f"raftq run uses about {_WRAPPER_MB} MB of the container's memory limit of {limit}. Raise the limit if "
            "the remainder is not enough for the program."
        )


def _describe_probe(container: Manifest) -> Iterator[str]:
    probe = container.get("livenessProbe")
    if probe is None:
        return
    if health_check(container) is None:
        yield (
            "The liveness probe will be removed without a replacement, so the program will not be restarted if it "
            "hangs. This probe cannot be converted to raftq run --health-check, which needs a local HTTP URL or TCP "
            "port."
        )
        return
    for variable in container.get("env") or ():
        if ((variable.get("valueFrom") or {}).get("fieldRef") or {}).get("fieldPath") == "status.podIP":
            yield (
                "raftq run sends its health checks to localhost. If the program listens only on the pod's IP address "
                f"({variable['name']}), the checks will fail and the program will be restarted repeatedly. In that "
                "case, first make the program listen on all addresses."
            )
    allowed_s, tolerated_s = INTERVAL_S * TRIES, _tolerance_s(probe)
    if tolerated_s > allowed_s:
        yield (
            f"raftq run will stop the program after {allowed_s:g} s of failed health checks. The current liveness "
            f"probe allows {tolerated_s} s."
        )
    probes = filter(None, (container.get("startupProbe"), probe))
    allowed_s = INTERVAL_S * FIRST_TRIES
    tolerated_s = sum(each.get("initialDelaySeconds", 0) + _tolerance_s(each) for each in probes)
    if tolerated_s > allowed_s:
        yield (
            f"raftq run will stop the program if it does not pass a health check within {allowed_s:g} s of starting. "
            f"The current probes allow {tolerated_s} s."
        )


def _tolerance_s(probe: Manifest) -> int:
    """Return how many seconds a probe may keep failing before the kubelet restarts the container."""
    return int(probe.get("periodSeconds", 10) * probe.get("failureThreshold", 3))


def _describe_limits(
    labels: Mapping[str, str], autoscalers: Sequence[Manifest], budgets: Sequence[Manifest]
) -> Iterator[str]:
    for each in autoscalers:
        name, spec = each["metadata"]["name"], each["spec"]
        # Raising the minimum before the adoption would start a second instance of the program.
        advice = (
            "which leaves no standby. Wait until the adoption is complete, and then set the autoscaler's minReplicas"
        )
        if spec["maxReplicas"] < 2:
            yield f"The autoscaler {name} allows only one pod, {advice} and maxReplicas to 2."
        elif (spec.get("minReplicas") or 1) < 2:
            yield f"The autoscaler {name} may scale down to one pod, {advice} to 2."
    for each in budgets:
        if selects(each["spec"].get("selector") or {}, labels) and _evictable(each["spec"]) < 1:
            name = each["metadata"]["name"]
            yield (
                f"The PodDisruptionBudget {name} would allow neither of the two pods to be evicted, so kubectl drain "
                "would hang. Change it to maxUnavailable: 1."
            )


def _evictable(budget: Mapping[str, Any], pods: int = 2) -> int:
    """Return how many simultaneous evictions a PodDisruptionBudget allows. `pods` is the total number of pods."""

    def count(value: int | str) -> int:
        return ceil(int(value.rstrip("%")) * pods / 100) if isinstance(value, str) else value

    if budget.get("maxUnavailable") is not None:
        return count(budget["maxUnavailable"])
    return pods - count(budget.get("minAvailable", 1))


def selects(selector: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    """Return whether a Kubernetes label selector matches these labels. An empty selector matches everything."""
    matches = all(labels.get(name) == value for name, value in (selector.get("matchLabels") or {}).items())
    return matches and all(_holds(each, labels) for each in selector.get("matchExpressions") or ())


def _holds(requirement: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    key, values = requirement["key"], requirement.get("values") or ()
    match requirement["operator"]:
        case "In":
            return labels.get(key) in values
        case "NotIn":
            return labels.get(key) not in values
        case "Exists":
            return key in labels
        case _:
            return key not in labels
