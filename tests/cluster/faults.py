"""Injects and undoes faults. The caller holds the lock `faults`.

Each active fault is recorded on disk with the call that undoes it, so `heal` also cleans up after a killed test.
"""

import json
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from tests.cluster import api, cgroups, containers, control_plane, firewall, nodes, programs
from tests.cluster.components import Component, send
from tests.cluster.layout import COMMAND, KUBECONFIG, NAMESPACES, NODES, RUN, SERVICE_CIDR
from tests.cluster.shell import Failure, wait, write

COMPONENTS = ("apiserver", "etcd", "controller-manager", "scheduler", "dns")
_ACTIVE, _PARTITIONS = RUN / "faults.json", RUN / "partitions.json"


def active() -> dict[str, list[Any]]:
    """Return the description of each active fault, with the name and the arguments of the function that undoes it."""
    return dict(json.loads(_ACTIVE.read_text())) if _ACTIVE.exists() else {}


def _record(description: str, is_active: bool, undo: Callable[..., None], *arguments: object) -> None:
    others = {key: value for key, value in active().items() if key != description}
    write(_ACTIVE, others | ({description: [undo.__name__, *arguments]} if is_active else {}))


def component(name: str, action: str) -> None:
    """Stop, start, freeze or thaw a component of the control plane."""
    found = Component(name)
    if action in ("freeze", "thaw"):
        found.signal(signal.SIGSTOP if action == "freeze" else signal.SIGCONT)
        _record(f"{name} frozen", action == "freeze", component, name, "thaw")
        return
    (found.stop if action == "stop" else found.start)()
    _record(f"{name} stopped", action == "stop", component, name, "start")
    if (name, action) == ("apiserver", "start"):
        api.wait_ready()


def slow_api_server(pause_ms: int | None) -> None:
    pauser, server = Component("slow-apiserver"), Component("apiserver")
    pauser.remove()
    server.signal(signal.SIGCONT)
    _record("apiserver slow", pause_ms is not None, slow_api_server, None)
    if pause_ms is not None:
        pauser.launch(*COMMAND, "pause-apiserver", pause_ms)
        wait("the API server's first pause", lambda: server.pid is None or server.is_frozen, 30, 0.01)


def pause_api_server_forever(pause_ms: int) -> None:
    server = Component("apiserver")
    while True:
        server.signal(signal.SIGSTOP)
        time.sleep(pause_ms / 1000)
        server.signal(signal.SIGCONT)
        time.sleep(0.1)


def leader_election(enabled: bool) -> None:
    """Restart the controller manager. Without its leader election, it survives an outage of the API server."""
    Component("controller-manager").stop()
    control_plane.start_controller_manager(*([] if enabled else ["--leader-elect=false"]))
    _record("controller-manager without leader election", not enabled, leader_election, True)


def proxy_sync(period_s: int | None) -> None:
    """Restart every kube-proxy with another `minSyncPeriod`, or with the default."""
    _record("kube-proxy slow", period_s is not None, proxy_sync, None)
    for each in NAMESPACES:
        nodes.configure_proxy(each, period_s or 1)
        proxy = nodes.part(each, "proxy")
        if proxy.pid:  # the proxy of a crashed node reads the file when the node restarts
            proxy.stop()
            proxy.start()
            nodes.wait_proxy_synced(each)


def policies(enforced: bool) -> None:
    """Start or stop the NetworkPolicy controller on every node. To start, it must be able to reach the API server."""
    _record("policies enforced", enforced, policies, False)
    for each in NODES.values():
        nodes.part(each, "policies").remove()
        firewall.remove_policy_rules(each)
        if enforced:
            nodes.part(each, "policies").launch(programs.policies(), KUBECONFIG, each.name, SERVICE_CIDR, node=each)
    if enforced:
        wait("the NetworkPolicy controllers", lambda: all(map(firewall.has_policy_rules, NODES.values())), every_s=0.2)


def node(name: str, action: str) -> None:
    """Isolate, heal, crash or restart a node. A crash isolates it first, so that no packet announces the crash."""
    found = NODES[name]
    if action == "restart":
        _record(f"{name} crashed", True, node, name, "restart")  # so that `heal` finishes an interrupted restart
        nodes.power_off(found)
    is_cut_off = action in ("isolate", "crash")
    firewall.set_isolated(found, is_cut_off)
    _record(f"{name} isolated", is_cut_off, node, name, "heal")
    if action == "crash":
        _record(f"{name} crashed", True, node, name, "restart")
        nodes.power_off(found)
    elif action == "restart":
        nodes.reboot(found)
        _record(f"{name} crashed", False, node)


def pod(name: str, action: str, container: str | None = None) -> None:
    """Freeze or thaw all processes of NAMESPACE/POD, or kill the first process of each container."""
    if action == "thaw":
        _record(f"{name} frozen", False, pod)
    found = [each for each in containers.of_pod(name) if container in (None, each.name)]
    if container and not found:
        raise Failure(f"the pod {name} has no running container {container}")
    if action == "kill":
        send([each.pid for each in found], signal.SIGKILL)
        return
    _record(f"{name} frozen", action == "freeze", _thaw_if_running, name)
    for _ in range(2):  # the second round catches what was forked during the first
        pids = {pid for each in found for pid in cgroups.pids(each.cgroup)}
        send(pids, signal.SIGSTOP if action == "freeze" else signal.SIGCONT)


def _thaw_if_running(name: str) -> None:
    with suppress(Failure):
        pod(name, "thaw")


def partition(first: str, second: str, one_way: bool = False, dropped: bool = True) -> None:
    """Drop the packets between two sides, or stop doing so. The rules keep the addresses that the pods have now."""
    description = f"partition of {first} {'to' if one_way else 'and'} {second}"
    rules: dict[str, list[str]] = json.loads(_PARTITIONS.read_text()) if _PARTITIONS.exists() else {}
    rules[description] = firewall.partition_rules(first, second, one_way) if dropped else []
    write(_PARTITIONS, {key: value for key, value in rules.items() if value})
    _record(description, dropped, partition, first, second, one_way, False)
    firewall.set_partitions([rule for each in rules.values() for rule in each])


_UNDOING = component, slow_api_server, leader_election, proxy_sync, policies, node, _thaw_if_running, partition


def heal() -> None:
    """Undo all faults, the latest first. Those of etcd precede all others, because the API server needs etcd."""
    by_name: dict[str, Any] = {each.__name__: each for each in _UNDOING}
    latest_first = reversed(active().values())
    for name, *arguments in sorted(latest_first, key=lambda call: call[1] != "etcd"):
        by_name[name](*arguments)
