"""Changes the application's own part of the StatefulSet: its account, rollout, readiness probes and shutdown."""

from collections.abc import Sequence
from typing import Final

from raftq_k8s.cli.sidecar.routing.ports import Route
from raftq_k8s.cli.sidecar.workload import Unsuitable, Workload, ensure, name_of
from raftq_k8s.kube.rules.pod_shutdown import DEFAULT_GRACE_S, pre_stop_s

_AGENT_SHUTDOWN_S: Final = 60
_SLOW_PROBE_S: Final = 10


def choose_account(workload: Workload) -> None:
    """Keep an account that the user has chosen, because what depends on it may be outside of the manifests."""
    pod, own = workload.pod, workload.own_name
    account = pod.get("serviceAccountName") or pod.get("serviceAccount") or "default"
    if account == "default":
        for binding in workload.manifests:
            subjects = binding.get("subjects") if binding["kind"] in ("RoleBinding", "ClusterRoleBinding") else None
            if any((each["kind"], each["name"]) == ("ServiceAccount", "default") for each in subjects or ()):
                raise Unsuitable(
                    f"the {binding['kind']} {name_of(binding)} needs the pods' account, but the account default is "
                    "shared and must not get the agents' permissions; give the pods a ServiceAccount of their own"
                )
        account, pod["automountServiceAccountToken"] = own, False
        workload.notes.append(
            f"The pods get the account {own}, whose token only the agent mounts. If the application needs a token or "
            "the pull secrets of the account default, give the pods a ServiceAccount of their own."
        )
    elif account != own:
        workload.notes.append(
            f"The pods keep the account {account}. Whatever has its token gets the agents' permissions."
        )
    # Unless the deprecated alias is listed too, applying the original manifest again would not restore the account.
    pod["serviceAccountName"] = pod["serviceAccount"] = account


def prepare_rollout(workload: Workload) -> None:
    strategy = workload.spec.get("updateStrategy") or {}
    if strategy.get("type") == "OnDelete" or (strategy.get("rollingUpdate") or {}).get("partition"):
        workload.warn(
            "The updateStrategy does not replace all pods. There is no leader until the first 3 pods have the agent."
        )
    elif strategy.get("type") and not strategy.get("rollingUpdate"):
        strategy["rollingUpdate"] = {"partition": 0}
        workload.notes.append("The updateStrategy gets partition: 0, or a rollout could loop on Kubernetes 1.37.")


def require_readiness_probes(workload: Workload, routes: Sequence[Route]) -> None:
    """Make sure that each container with a routed TCP port has a readiness probe, which triggers the failover.

    A guessed port does not count, because the pod would never be Ready if nothing listened on it.
    """
    ports = [each.target.number for each in routes if each.target.protocol == "TCP" and not each.is_guess]
    containers = workload.containers()
    serving = []
    for container in containers:
        declared = {each["containerPort"] for each in container.get("ports") or ()}
        serving += [(container, port) for port in ports if port in declared][:1]
    fallback = next((each for each in containers if each.get("readinessProbe")), containers[0])
    for container, port in serving or [(fallback, next(iter(ports), 0))]:
        if probe := container.get("readinessProbe"):
            if (seconds := (probe.get("periodSeconds") or 10) * (probe.get("failureThreshold") or 3)) > _SLOW_PROBE_S:
                workload.warn(
                    f"If {container['name']} hangs, its readiness probe delays the failover by about {seconds} s. To "
                    "shorten that, lower the probe's periodSeconds."
                )
        elif port:
            container["readinessProbe"] = {"tcpSocket": {"port": port}, "periodSeconds": 2, "timeoutSeconds": 2}
            workload.warn(
                f"{container['name']} gets a TCP readiness probe on port {port}, which cannot see a frozen "
                "application. Give it a probe that needs a response."
            )
        else:
            raise Unsuitable("the application has no readiness probe, so its failure would go unnoticed; add one")


def allow_drain(workload: Workload, drain_s: int) -> None:
    """Keep the application serving while traffic leaves its pod, without shortening its time to stop."""
    pod, hooked = workload.pod, []
    for container in pod["containers"]:
        if not (container.get("lifecycle") or {}).get("preStop"):
            ensure(container, "lifecycle", {})["preStop"] = {"sleep": {"seconds": drain_s}}
            hooked.append(container["name"])
        elif (pre_stop_s(container) or 0) < drain_s:
            workload.warn(
                f"{container['name']} keeps its preStop hook. It must serve for {drain_s} s after its pod is deleted."
            )
    own_s = pod.get("terminationGracePeriodSeconds") or DEFAULT_GRACE_S
    pod["terminationGracePeriodSeconds"] = grace_s = max(own_s + drain_s * bool(hooked), _AGENT_SHUTDOWN_S + drain_s)
    changes = [f"A preStop hook keeps {', '.join(hooked)} serving for {drain_s} s."] if hooked else []
    if grace_s != own_s:
        changes.append(f"The grace period grows from {own_s} s to {grace_s} s.")
    if changes:
        workload.notes.append(" ".join(changes))
