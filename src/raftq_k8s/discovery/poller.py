"""Polls a source of peers, and passes them to the transport's address book and as `ackNode` to the node's event bus.

The interval is 1 s while an expected peer is not connected or a new pod is not found yet, and 15 s otherwise. Failures,
timeouts and answers that lack a peer leave known peers as they are, since no absence in DNS proves that a pod is gone.
Only the list of pods of the Kubernetes API does: then the peer is away. Known peers are passed on again each time; the
receivers compare.

A process that starts while DNS is away finds nobody, but its peers still know its address and connect to it. So that it
dials them back, and learns where they are, the transport is then told of the configured peers by their names.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Mapping

from raftq_k8s import log_markers
from raftq_k8s.discovery.source import DiscoveredPeer, DiscoveryFailed, PeerSource
from raftq_k8s.raft.types import MemberId

POLL_INTERVAL_S = 1.0
CONNECTED_POLL_INTERVAL_S = 15.0
DISPATCH_TIMEOUT_S = 1.0

logger = logging.getLogger(__name__)


class DiscoveryPoller:
    """Keeps the node informed of its peers. `run` goes on until it is cancelled."""

    def __init__(
        self,
        source: PeerSource,
        *,
        member: MemberId,
        on_discovered: Callable[[MemberId, str, int], None],
        on_away: Callable[[MemberId], None],
        dispatch: Callable[[str, Mapping[str, object]], Awaitable[None]],
        all_connected: Callable[[], bool],
        clock: Callable[[], float] = time.monotonic,
        wall_clock: Callable[[], float] = time.time,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """`all_connected` returns whether every expected peer is connected. Clocks and `sleep` use seconds."""
        self._source = source
        self._member = member
        self._on_discovered = on_discovered
        self._on_away = on_away
        self._dispatch = dispatch
        self._all_connected = all_connected
        self._clock = clock
        self._wall_clock = wall_clock
        self._sleep = sleep
        self._last_poll: float | None = None
        self._last_message = ""
        self._found: set[MemberId] = set()
        """Peers that the source has returned since their pods were last gone."""
        self._passed_on: set[MemberId] = set()
        """Peers that the transport has ever been told of."""
        self._new_pods: set[MemberId] = set()
        """Pods that the source has not returned yet."""
        self._listed: set[MemberId] | None = None
        """Pods of a list that was not compared with the peers yet."""
        self.peer_counts: dict[str, int] = {}
        """Number of other members in the last answer of each source. The list of pods is `kubernetes`."""

    def pods_listed(self, names: Collection[MemberId]) -> None:
        """The Kubernetes API has listed the pods of this cluster."""
        self._listed = set(names) - {self._member}
        self.peer_counts["kubernetes"] = len(self._listed)

    async def run(self) -> None:
        while True:
            try:
                if self._listed is not None:
                    await self._compare_with_pods(self._listed)
                if self._due():
                    await self._poll()
            except Exception:  # errors of a source or a listener must not end discovery
                logger.exception(log_markers.DISCOVERY_FAILED)
            await self._sleep(POLL_INTERVAL_S)

    def _due(self) -> bool:
        if self._last_poll is None or self._new_pods or not self._all_connected():
            return True
        return self._clock() - self._last_poll >= CONNECTED_POLL_INTERVAL_S

    async def _compare_with_pods(self, pods: set[MemberId]) -> None:
        self._listed = None  # an old list proves nothing against later answers of the source
        gone = self._found - pods
        self._found -= gone
        self._new_pods = pods - self._found
        for member in sorted(gone):
            logger.info("the pod of %s is gone", member)
            self._on_away(member)
            await self._acknowledge(member, 0)

    async def _poll(self) -> None:
        self._last_poll = self._clock()
        try:
            found = await self._source.discover()
        except DiscoveryFailed as failure:
            self._log_once(logging.WARNING, f"{log_markers.DISCOVERY_FAILED}, keeping the known peers: {failure}")
            for peer in failure.configured:
                if peer.member != self._member and peer.member not in self._passed_on:
                    self._pass_on(peer)
            return
        peers = [peer for peer in found if peer.member != self._member]
        self.peer_counts[self._source.name] = len(peers)
        names = ", ".join(sorted(peer.member for peer in peers))
        self._log_once(logging.INFO, f"discovered peers: {names}" if names else log_markers.NO_PEERS)
        self._found.update(peer.member for peer in peers)
        self._new_pods -= self._found
        for peer in peers:
            self._pass_on(peer)
        for peer in peers:
            await self._acknowledge(peer.member, round(self._wall_clock() * 1000))

    def _pass_on(self, peer: DiscoveredPeer) -> None:
        self._passed_on.add(peer.member)
        self._on_discovered(peer.member, peer.host, peer.port)

    async def _acknowledge(self, member: MemberId, time_ms: int) -> None:
        """`time_ms`: when the peer was seen; 0 if it is away."""
        try:
            async with asyncio.timeout(DISPATCH_TIMEOUT_S):
                await self._dispatch("ackNode", {"id": member, "time": time_ms})
        except TimeoutError:
            logger.warning("a listener of ackNode did not return within %s s", DISPATCH_TIMEOUT_S)

    def _log_once(self, level: int, message: str) -> None:
        """Log the message unless it was the last one."""
        if message != self._last_message:
            self._last_message = message
            logger.log(level, message)
