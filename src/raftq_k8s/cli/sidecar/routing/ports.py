"""Chooses the ports that route to the leader, and the proxy's port for each of them.

The chart follows the same rules for its value `leaderPorts`, and a test compares the two.
"""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from raftq_k8s.cli.network_policies import PolicyPort, has_port
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.routing.existing import is_headless, restriction_of, services_of, target_of
from raftq_k8s.cli.sidecar.workload import Unsuitable, Workload
from raftq_k8s.controllers import object_names

RAFT_PORT: Final = 7400
HTTP_PORT: Final = 7480
METRICS_PORT: Final = 7481
OWN_PORTS: Final = (RAFT_PORT, HTTP_PORT, METRICS_PORT)
_FIRST_PROXY_PORT: Final = 17000
_LAST_PROXY_PORT: Final = 32768
"""Linux takes the local ports of outgoing connections from here on."""


class Route(NamedTuple):
    """A port of the leader's Services."""

    fields: Manifest
    """The port as the Service lists it, without its `targetPort`."""
    target: PolicyPort
    """The application's port."""
    entry: int
    """The port on which the pod receives the clients: the proxy's, or else the application's."""

    @property
    def entry_name(self) -> str:
        """The name of `entry` in every pod, so that a Service reaches both kinds of pod while the proxy is added."""
        return f"raftq-{self.target.protocol.lower()[:3]}-{self.target.number}"

    @property
    def has_proxy(self) -> bool:
        return self.entry != self.target.number


def find_routes(workload: Workload, chosen: Sequence[int], *, proxy: bool) -> list[Route]:
    """Return the ports that clients use today: those of the ordinary Services, headless Services or containers."""
    declared = workload.declared_ports()
    services = services_of(workload)
    candidates = (
        [port for each in services if not is_headless(each) for port in each["spec"].get("ports") or ()],
        [port for each in services for port in each["spec"].get("ports") or ()],
        [{**each, "port": each["containerPort"]} for each in declared],
        [{"port": number} for number in chosen],
    )
    found: dict[tuple[int, str], Route] = {}
    for ports in candidates:
        for port in ports:
            target = target_of(port, declared)
            is_ours = (port.get("name"), port["port"]) == ("raft", RAFT_PORT) and ports is candidates[1]
            if target and target.protocol == "TCP" and target.number in OWN_PORTS and not is_ours:
                raise Unsuitable(
                    f"the sidecar needs the port {target.number}, which the application uses; change yours"
                )
            if target and not is_ours and (not chosen or port["port"] in chosen):
                _add_route(found, port, target, is_strict=ports is candidates[0])
        if found and {port for port, _ in found} >= set(chosen):
            break
    else:
        raise Unsuitable("neither a Service nor a container names a port of the application; give it with --port")
    used = {each["containerPort"] for each in declared} | {each.target.number for each in found.values()}
    entries: dict[PolicyPort, int] = {}
    for target in (each.target for each in found.values() if proxy and each.target.protocol == "TCP"):
        if target not in entries:
            entries[target] = _choose_entry(workload, target, used | set(entries.values()))
    return [each._replace(entry=entries.get(each.target, each.entry)) for each in found.values()]


def _add_route(found: dict[tuple[int, str], Route], port: Manifest, target: PolicyPort, *, is_strict: bool) -> None:
    names = {None, *(each.fields["name"] for each in found.values())}
    name = f"{target.protocol.lower()}-{port['port']}" if port.get("name") in names else port["name"]
    fields = {"name": name, "port": port["port"], "protocol": target.protocol}
    fields |= {"appProtocol": port["appProtocol"]} if port.get("appProtocol") else {}
    first = found.setdefault((port["port"], target.protocol), Route(fields, target, target.number))
    if is_strict and first.target != target:
        raise Unsuitable(
            f"the port {port['port']} leads to {first.target.number} in one Service and to {target.number} in "
            f"another; choose the pod's port instead, as in --port {target.number}"
        )


def _choose_entry(workload: Workload, target: PolicyPort, used: Collection[int]) -> int:
    """Return a port for the proxy that depends on few other ports, and that no rule opens wider than `target`."""
    rules = restriction_of(workload, "ingress").rules
    others = [each["ports"] for each in rules if not has_port(each.get("ports"), target)]
    for number in range(_FIRST_PROXY_PORT + target.number % 1000, _LAST_PROXY_PORT):
        if number not in used and not any(has_port(each, PolicyPort(number)) for each in others):
            return number
    raise Unsuitable(
        f"a NetworkPolicy admits clients to the proxy's ports from {_FIRST_PROXY_PORT} whom it keeps from the port "
        f"{target.number}; narrow that rule, or add --no-proxy"
    )


def agent_ports(routes: Sequence[Route]) -> list[Manifest]:
    """Return the ports that the agent's container declares for the leader's Services."""
    return _entries([each for each in routes if not each.has_proxy])


def proxy_ports(routes: Sequence[Route]) -> list[Manifest]:
    """Return the ports that the proxy's container declares for the leader's Services."""
    return _entries([each for each in routes if each.has_proxy])


def _entries(routes: Sequence[Route]) -> list[Manifest]:
    ports = {each.entry_name: {"containerPort": each.entry, "protocol": each.target.protocol} for each in routes}
    return [{"name": name, **port} for name, port in ports.items()]


def proxy_arguments(routes: Sequence[Route]) -> list[str]:
    forwarded = dict.fromkeys((each.entry, each.target.number) for each in routes if each.has_proxy)
    return [word for entry, target in forwarded for word in (f"--listen=:{entry}", f"--port={target}")]


def direct_route_settings(workload: Workload, routes: Sequence[Route]) -> dict[str, str]:
    ports = (f"{each.fields['name']}={each.entry}/{each.target.protocol}" for each in routes)
    return {"direct_route": object_names.direct_leader_service(workload.name), "direct_route_ports": ",".join(ports)}
