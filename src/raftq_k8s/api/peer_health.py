"""The response to `GET /is-application-healthy`. Before a handover, the leader requests this route from a possible
successor.

The status code shows whether the application passes its health check. The other values are in two headers, so that
agents of earlier versions still understand the response. The route needs no API token. Past events are sent as ages in
seconds, so clocks need not be synchronized.
"""

import asyncio
import math
from collections.abc import Mapping
from http import HTTPStatus
from typing import Final, NamedTuple

from raftq_k8s.api.member_client import REQUEST_ERRORS, MemberClient, MemberTls

MAY_LEAD_HEADER: Final = "X-Raftq-May-Lead"
HANDOVERS_HEADER: Final = "X-Raftq-Handovers"


class PeerHealth(NamedTuple):
    application_healthy: bool = True
    may_lead: bool = True
    """Whether the member is willing to become the leader. False if it has the setting `nofailover` or is draining."""
    handover_ages_s: tuple[float, ...] = ()
    """Seconds since each recent occasion on which the member handed over its leadership."""

    def headers(self) -> dict[str, str]:
        ages = ",".join(f"{age_s:.1f}" for age_s in self.handover_ages_s)
        return {MAY_LEAD_HEADER: str(self.may_lead).lower(), HANDOVERS_HEADER: ages}

    @classmethod
    def from_response(cls, status: int, headers: Mapping[str, str]) -> "PeerHealth":
        """Parse a response from its status code and headers. Raise `ValueError` if a header is invalid."""
        ages_s = tuple(map(float, filter(None, headers.get(HANDOVERS_HEADER, "").split(","))))
        if not all(0 <= age_s < math.inf for age_s in ages_s):
            raise ValueError(f"the header {HANDOVERS_HEADER} must list finite, non-negative numbers of seconds")
        return cls(status == HTTPStatus.OK, headers.get(MAY_LEAD_HEADER) != "false", ages_s)


async def ask_peer(address: str, timeout_s: float, tls: MemberTls | None = None) -> PeerHealth | None:
    """Query `/is-application-healthy` of the agent at `address` (`host:port`).

    Return `None` if the request fails, the response is invalid, or the agent's version does not have this route.
    """
    try:
        async with (
            asyncio.timeout(timeout_s),
            MemberClient(tls) as members,
            members.get(address, "/is-application-healthy") as response,
        ):
            if response.status not in (HTTPStatus.OK, HTTPStatus.SERVICE_UNAVAILABLE):
                return None
            return PeerHealth.from_response(response.status, response.headers)
    except REQUEST_ERRORS:
        return None
