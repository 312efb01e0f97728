"""Decides which ports the leader publishes in `NAME-leader` itself, in addition to the endpoint that Kubernetes adds.

Kubernetes needs several requests to follow the label, and `NAME-leader` can be empty in between. The leader therefore
keeps its own address in an EndpointSlice of that Service for its whole term. `direct_route.py` writes the slice.

Rules:

 1. *Only ports of the proxy.* It forwards to the real leader, so a stale address never reaches a second application.
 2. *Which ports.* The setting `bridge_ports` lists them. By default, they are all ports of this pod's proxy, provided
    that the direct route's Service has the annotation `raftq.io/bridge-ports: "true"`. Each member watches that Service
    anyway, so a change restarts no pod, and a failover waits for no further request.
 3. *A leader never gives the slice up during its term,* because some readers drop an address as soon as any slice loses
    it (see `bridge_rules.py`). Otherwise, the address goes only when the direct route loses it.
 4. *The slice is one of the bridge's pool.* A leader without such ports therefore empties it, and the bridge's Role
    and the admission policies cover it.
"""

import re
from collections.abc import Iterable, Sequence
from copy import replace
from typing import Final

from raftq_k8s.controllers.own_address import OwnEndpoint
from raftq_k8s.kube.objects import EndpointPort

_PROXY_PORT: Final = re.compile(r"(?:^| )--listen[= ]\S*:([0-9]{1,5})(?= |$)")


class BridgedPorts:
    def __init__(self, slots: Sequence[OwnEndpoint] = ()) -> None:
        """`slots` are this pod's endpoints for `NAME-leader`, with the ports in the setting `bridge_ports`, if any."""
        self.slots = slots
        self._configured = frozenset(port.port for each in slots for port in each.ports if port.port)
        self._of_proxy: frozenset[int] = frozenset()
        self._is_requested = False

    @property
    def _numbers(self) -> frozenset[int]:
        return self._configured or (self._of_proxy if self._is_requested else frozenset())

    @property
    def slice_names(self) -> frozenset[str]:
        """The slices that the bridge must leave alone. There are none while no port is bridged."""
        return frozenset(each.slice_name for each in self.slots if self._numbers)

    def set_proxy(self, arguments: Iterable[str]) -> None:
        self._of_proxy = frozenset(map(int, _PROXY_PORT.findall(" ".join(arguments))))

    def set_requested(self, is_requested: bool, *, is_leading: bool) -> None:
        """Record whether the Service has the annotation. Call this again when this member stops leading."""
        self._is_requested = is_requested or (is_leading and self._is_requested)

    def endpoints(self, direct: Iterable[EndpointPort]) -> list[OwnEndpoint]:
        """Return the endpoints to publish, given the ports of the direct route, whose names they share."""
        ports = tuple(each for each in direct if each.protocol == "TCP" and each.port in self._numbers)
        return [replace(each, ports=ports) for each in self.slots if self._numbers]
