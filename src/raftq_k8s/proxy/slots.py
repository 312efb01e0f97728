"""Enforces the connection limit of all ports together, and closes the connections that `idle_rules` gives up on."""

import asyncio
import logging
from collections import OrderedDict

from raftq_k8s.proxy.idle_rules import Phase, is_abandoned, is_replaceable
from raftq_k8s.proxy.relay import Relay

_SWEEP_INTERVAL_S = 2.0

log = logging.getLogger(__name__)


class ConnectionSlots:
    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.waiting = 0
        """Number of clients that have not reached a leader yet."""
        self.relays: set[Relay] = set()
        self._replaceable: OrderedDict[Relay, None] = OrderedDict()
        """The relays that a new client may replace, in that order. Each sweep sorts them."""
        self._replaced = 0

    @property
    def open(self) -> int:
        return self.waiting + len(self.relays)

    def make_room(self) -> bool:
        """Return whether there is a slot for a new client. At the limit, close a replaceable connection to get one."""
        while self.open >= self.limit:
            if not self._replaceable:
                return False
            relay, _ = self._replaceable.popitem(last=False)
            if is_replaceable(relay.phase, relay.silent_s or 0.0):
                self._replaced += 1
                _give_up(relay)
        return True

    def update(self, relay: Relay) -> None:
        """Record that a relay has closed, or has become replaceable."""
        if relay.is_closed:
            self.relays.remove(relay)
            self._replaceable.pop(relay, None)
        else:
            self._replaceable[relay] = None

    def sweep(self, elapsed_s: float) -> None:
        """Count `elapsed_s` as silence for the relays that have been silent since the last call. Apply the rules."""
        replaceable = []
        for relay in [*self.relays]:
            silent_s = relay.silent_s = 0.0 if relay.silent_s is None else relay.silent_s + elapsed_s
            if is_abandoned(phase := relay.phase, silent_s):
                _give_up(relay)
            elif is_replaceable(phase, silent_s):
                replaceable.append(relay)
        replaceable.sort(key=lambda each: (each.phase, -(each.silent_s or 0.0)))
        self._replaceable = OrderedDict.fromkeys(replaceable)
        if self._replaced:
            log.info(
                "at the limit of %d connections: closed %d half-closed or stalled ones", self.limit, self._replaced
            )
            self._replaced = 0

    async def keep_sweeping(self) -> None:
        while True:
            await asyncio.sleep(_SWEEP_INTERVAL_S)
            self.sweep(_SWEEP_INTERVAL_S)  # if the proxy itself was late, the extra time is not the peers' silence


def _give_up(relay: Relay) -> None:
    relay.cut(resets_client=relay.phase is not Phase.LEADER_CLOSED)
