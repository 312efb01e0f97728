"""The state of the leader's routed ports, as the leader reports it."""

import msgspec


class PortReport(msgspec.Struct, frozen=True):
    """The TCP ports of the leader's pod that get traffic, but have no listener. They never cause a handover."""

    silent: tuple[int, ...] = ()
    """Ports without a listener on the pod's address, although the pod is Ready and has had time to start."""
    on_localhost: tuple[int, ...] = ()
    """Those of the `silent` ports that have a listener on localhost."""
    is_available: bool = True
    """Whether the node's kernel lets the agent check the ports."""
