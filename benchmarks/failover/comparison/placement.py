"""Moves the serving pods of all contenders to one node, so that an event on that node hits all of them."""

import json
import time
from collections import Counter
from collections.abc import Collection, Sequence
from functools import partial

from benchmarks.failover.comparison import client
from benchmarks.failover.comparison.contender import Contender, PodState
from benchmarks.failover.comparison.rounds import LeftOut, change_leader, replace, side_by_side, transfer
from tests.support.cluster.cluster_access import Object, kubectl

_SPREAD_ATTEMPTS = 3


def gather_leaders(contenders: Sequence[Contender]) -> str:
    """Move all leaders to a node that does not run the client, and return that node. Raises `LeftOut`."""
    first = contenders[0]
    if first.access.api("GET", "/api/v1/nodes?limit=1").status == 403:
        raise LeftOut("needs the permission to list nodes")
    # A node that was lost in the previous round keeps its taints for some seconds.
    side_by_side(Contender.wait_settled, contenders)
    nodes = first.wait(lambda: _recovered_nodes(contenders), "the nodes to recover")
    side_by_side(partial(_spread, nodes), contenders)
    client_node = PodState.of(first.access.get(f"/api/v1/namespaces/{first.namespace}/pods/{client.POD}")).node
    node = shared_node(nodes - {client_node}, [list(each.pods().values()) for each in contenders if each.has_election])
    side_by_side(partial(_move_leader, node), contenders)
    return node


def schedulable(nodes: Sequence[Object]) -> set[str]:
    """Return the names of the nodes that accept any pod. That excludes a node which somebody else has cordoned."""

    def accepts_pods(spec: Object) -> bool:
        repels = any(taint["effect"] != "PreferNoSchedule" for taint in spec.get("taints", ()))
        return not repels and not spec.get("unschedulable")

    return {each["metadata"]["name"] for each in nodes if accepts_pods(each["spec"])}


def shared_node(nodes: Collection[str], placed: Sequence[Sequence[PodState]]) -> str:
    """Return a node that runs exactly one pod of each group, preferably with many leaders. Raises `LeftOut`."""
    shared = [node for node in sorted(nodes) if all(sum(pod.node == node for pod in pods) == 1 for pods in placed)]
    if not shared:
        raise LeftOut("no node but the client's has one pod of each contender")
    return max(shared, key=lambda node: sum(pod.is_labelled for pods in placed for pod in pods if pod.node == node))


def crowded_follower(nodes: Collection[str], pods: Sequence[PodState]) -> PodState | None:
    """Return a follower that shares its node with another of the pods, although one of the nodes has none."""
    counts = Counter(pod.node for pod in pods)
    if all(node in counts for node in nodes):
        return None
    return next((pod for pod in pods if counts[pod.node] > 1 and not pod.is_labelled), None)


def _recovered_nodes(contenders: Sequence[Contender]) -> set[str] | None:
    """Return the schedulable nodes, unless a node of a contender still has a taint that would evict its pods."""
    nodes = contenders[0].access.get("/api/v1/nodes")["items"]
    used = {pod.node for each in contenders for pod in each.pods().values()}
    taints = (taint for each in nodes if each["metadata"]["name"] in used for taint in each["spec"].get("taints", ()))
    is_recovering = any(each["key"].endswith(("/unreachable", "/not-ready")) for each in taints)
    return None if is_recovering else schedulable(nodes)


def _spread(nodes: Collection[str], contender: Contender) -> None:
    """Spread the pods over the nodes again, because a drain can leave two of them on one node."""
    for _ in range(_SPREAD_ATTEMPTS):
        if (pod := crowded_follower(nodes, list(contender.pods().values()))) is None:
            return
        replace(contender, pod)
        contender.wait_settled()


def _move_leader(node: str, contender: Contender) -> None:
    """Change the leader until a pod of this node leads. A Lease's holder cannot choose its successor."""
    if contender.has_election:
        successor = next(pod.name for pod in contender.pods().values() if pod.node == node)
        change_leader(contender, partial(transfer, successor=successor), until=lambda pod: pod.node == node)
    else:
        change_leader(contender, partial(_roll_out_to, node), until=lambda pod: pod.node == node)


def _roll_out_to(node: str, contender: Contender, leader: PodState) -> None:
    """Start a rollout whose pod prefers a node. A required node would keep its replacement from running elsewhere."""
    preference = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    affinity = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": preference}]}
    template = {
        "metadata": {"annotations": {"moved-at": str(time.time())}},
        "spec": {"affinity": {"nodeAffinity": affinity}},
    }
    patch = json.dumps({"spec": {"template": template}})
    kubectl("--namespace", contender.namespace, "patch", contender.workload, "--type=merge", "--patch", patch)
