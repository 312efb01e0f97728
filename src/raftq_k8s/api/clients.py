"""Identifies the clients of the HTTP API for the limits that apply to each client."""

from typing import Any, Final

_MESH_PROXY: Final = frozenset({"127.0.0.6", "::6"})
"""Source addresses of the connections that Istio's sidecar opens to the containers of its pod."""


def client_address(peername: Any, sockname: Any) -> str | None:
    """Return the IP address of a connection's client, or `None` if the connection comes from this agent's own pod.

    Behind a service mesh, all clients connect through the proxy in this pod, so a limit for that address would apply to
    all of them together. The arguments are the two addresses of the socket, or `None` if it is already closed.
    """
    if not peername or not sockname or peername[0] == sockname[0] or peername[0] in _MESH_PROXY:
        return None
    return str(peername[0])
