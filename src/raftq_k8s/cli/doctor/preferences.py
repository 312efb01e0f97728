"""Finds the preferences for the leader that match no member, and therefore have no effect.

A pod that is down or has yet to be created still counts as a member, and may be in any zone.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

from raftq_k8s.cli.common.agent_queries import fetch_settings
from raftq_k8s.cli.common.client_options import CommandClient
from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import NOFAILOVER_ANNOTATION, agent_variable
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects
from raftq_k8s.config.resolve import ResolvedConfig, parse_peers, parse_priorities
from raftq_k8s.config.settings import describe_settings
from raftq_k8s.controllers.handover.preference import zones_of_pods
from raftq_k8s.controllers.handover.transfer_target import member_ordinal
from raftq_k8s.kube.client import KubeClient, KubeClientConfig, NotInCluster
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.resources import ENDPOINT_SLICES, POD_METADATA, STATEFUL_SETS, of_services
from raftq_k8s.kube.verbs import KubeApi
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.verdict.facts import ClusterView

PREFERENCES = "preferences"
_GUIDE = "docs/operations.md#choose-where-the-leader-runs"
_TIMEOUT_S = 8.0
_SETTINGS = ("leader_priority", "leader_zone", "service")


class Preferences(NamedTuple):
    priorities: Collection[int] = ()
    """The ordinals in `leader_priority`."""
    zone: str = ""
    nofailover: Collection[int] = ()
    """The ordinals in the chart value `nofailover`."""


def check_preferences(
    wanted: Preferences, members: Collection[str], zones: Mapping[str, str | None] | None
) -> Iterator[Finding]:
    """Yield a warning for each preference that matches none of `members`.

    `zones` has the zone of each member whose node is known. It is `None` if the agents do not use Kubernetes.
    """
    by_ordinal = dict(sorted((member_ordinal(MemberId(name)), name) for name in members))
    names = ", ".join(by_ordinal.values())
    for setting, listed in ("leaderPriority (leader_priority)", wanted.priorities), ("nofailover", wanted.nofailover):
        if unknown := sorted({*listed} - {*by_ordinal}):
            found = f"{setting} lists {', '.join(map(str, unknown))}, but no member has such an ordinal"
            yield Finding.warning(PREFERENCES, f"{found}; the members are {names}", f"correct the list; see {_GUIDE}")
    if not wanted.zone:
        return
    ignored = f"leaderZone (leader_zone) is {wanted.zone}, but"
    if zones is None:
        found = f"{ignored} the agents do not use the Kubernetes API, so they know no zones"
        yield Finding.warning(PREFERENCES, found, "prefer members with leader_priority instead")
    elif all(name in zones and zones[name] != wanted.zone for name in members):
        places = ", ".join(f"{name} is in {zones[name] or 'no zone'}" for name in by_ordinal.values())
        advice = (
            "choose one of these zones, or move a pod to that zone"
            if any(zones[name] for name in members)
            else "give the nodes the label topology.kubernetes.io/zone, or remove the preference"
        )
        yield Finding.warning(PREFERENCES, f"{ignored} no member runs there: {places}", f"{advice}; see {_GUIDE}")


async def examine_preferences(
    planned: ResolvedConfig | None, view: ClusterView | None, client: CommandClient
) -> list[Finding]:
    """Check the preferences in `planned`, or else those of a running agent, preferably the leader."""
    settings: Mapping[str, Any]
    if planned is not None:
        member = planned.name
        settings = describe_settings(planned.config)
        uses_kubernetes = planned.kubernetes
    elif view is not None:
        member = view.leader or view.asked
        if (read := await _read_settings(member, view, client)) is None:
            return [Finding.skipped(PREFERENCES, "not checked: the agents show their settings only to the admin token")]
        settings = read
        uses_kubernetes = view.runs_in_pods or (client.remote is not None and settings.get("kubernetes") != "off")
    else:
        return []
    wanted = Preferences(parse_priorities(settings.get("leader_priority", "")), settings.get("leader_zone", ""))
    joined = view.members if view is not None and view.cluster else ()
    if not uses_kubernetes:
        members = {*parse_peers(settings.get("peers", "")), *(each.name for each in joined)}
        return list(check_preferences(wanted, members, None)) if members else []
    present = {each.name for each in joined if each.role != "away"}
    service = settings.get("service", "")
    reason = "repeat the diagnosis with a kubeconfig, or in an agent's pod"
    try:
        async with asyncio.timeout(_TIMEOUT_S):
            if (remote := client.remote) is not None:
                return await remote.wait_for(check_in_kubernetes(remote.api, member, service, wanted, present))
            if planned is not None:
                api = KubeClient(KubeClientConfig.in_cluster())
                try:
                    return await check_in_kubernetes(api, member, service, wanted, present)
                finally:
                    await api.close()
    except (NotInCluster, KubeError, TimeoutError) as error:
        reason = str(error) or f"the Kubernetes API did not respond within {_TIMEOUT_S:g} s"
    return [Finding.skipped(PREFERENCES, f"not checked: {reason}")] if any(wanted) else []


async def _read_settings(member: str, view: ClusterView, client: CommandClient) -> Mapping[str, Any] | None:
    """Ask the member's agent, or else use its pod's manifest. Return `None` if the agent refuses and there is none."""
    address = next((each.http_address for each in view.members if each.name == member), None)
    settings = await fetch_settings(client, address) if address else {}
    if settings:
        return settings
    is_running = view.version is not None  # otherwise, the view comes from Kubernetes, and a setting may be invalid
    pods = (
        each for each in (client.remote.pods if client.remote and is_running else ()) if each.metadata.name == member
    )
    return next(map(settings_in_manifest, pods), settings)


def settings_in_manifest(pod: Pod, names: Collection[str] = _SETTINGS) -> dict[str, str]:
    """Return those of the settings that a pod's variables state literally, and that no option overrides."""
    options = {word.partition("=")[0] for container in pod.spec.containers for word in container.args}
    values = {name: agent_variable(pod, f"RAFTQ_{name.upper()}") for name in names}
    return {
        name: value
        for name, value in values.items()
        if "$(" not in value and f"--{name.replace('_', '-')}" not in options
    }


async def check_in_kubernetes(
    api: KubeApi, member: str, service: str, wanted: Preferences, present: Collection[str]
) -> list[Finding]:
    """Compare the preferences of `member` with the pods that its StatefulSet should have. Raises `KubeError`.

    `service` is the agents' headless Service, and `present` has the connected members. Settings that a rollout is
    about to replace are not checked.
    """
    pod = await api.get(POD_METADATA, member)
    excluded = pod.annotations.get(NOFAILOVER_ANNOTATION, "").split(",")
    wanted = wanted._replace(nofailover=[int(each) for each in excluded if each.isdecimal()])
    if not any(wanted):
        return []
    statefulset = await api.get(STATEFUL_SETS, member.rpartition("-")[0])
    members = ReleaseObjects(name="", statefulset=statefulset).wanted_pods
    if not members or pod.labels.get("controller-revision-hash") != statefulset.status.update_revision:
        return []
    zones = (
        zones_of_pods(await api.list(ENDPOINT_SLICES, labels=of_services(service))) if wanted.zone and service else {}
    )
    # A pod whose node was deleted has no zone, and may return to the preferred one.
    known = {name: zone for name, zone in zones.items() if zone or name in present}
    return list(check_preferences(wanted, members, known))
