"""The clients that an agent has refused because they did not use TLS, as the HTTP API reports them."""

from typing import Final

import msgspec

REPORTED_FOR_S: Final = 300.0
"""Seconds for which an agent reports a client after its last refusal."""


class PlainClient(msgspec.Struct, frozen=True):
    """A client whose request the agent refused because it did not use TLS."""

    address: str | None
    """IP address of the client. `None` for the agent's own pod, which includes port-forwards and a mesh's sidecar."""
    refused_s_ago: float
    """Seconds since the agent last refused the client."""
    has_sent_token: bool
    """Whether a refused request has carried a valid token across the network."""
