"""Keeps the traffic on the last leader until there is a successor.

A leader that loses its quorum stops leading, but its application usually still works. Removing its label would protect
nothing, because a successor fences that pod before it labels its own (see `label_rules.py`). The former leader
therefore *holds* its label and its address in the direct route.

Rules:

 1. *Holding only postpones a removal.* The holder writes no label, fence or address. The label protocol allows every
    write to be late, so its proof still applies.
 2. *The hold ends* when its time limit has passed, when the pod is unready, terminating or fenced, or `SUCCESSION_S`
    after the holder learns of another leader. Only another election of this member starts another hold.
 3. *An unready winner defers.* If the winner of the next election has an unready pod while the holder's is Ready, it
    leaves the label and the routes alone for up to `DEFERRAL_S`, and hands over to the holder meanwhile. Its watch
    may be behind after a stall, so it lists the pods before it believes that its pod is Ready. The target of a transfer
    never defers, because some applications become Ready only by leading. A deferral begins only at the election, and
    only for a connected holder, because no other can take over.

This module reads no clock and does no I/O, and `role.py` applies its rules.
`tests/unit/controllers/routing/test_hold_model.py` searches for counterexamples.
"""

import math
from typing import Final

SUCCESSION_S: Final = 4.0
"""This outlasts a deferral and the successor's wait for the bridge (`LabelTimings.bridge_while_served`)."""
DEFERRAL_S: Final = 0.7
"""The winner's list of the pods may take half of this time."""


class Hold:
    """Decides how long a former leader holds its label (rule 2). All times are seconds on the caller's clock."""

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._leads = False
        self.until = -math.inf
        """The member holds its label until this time, unless the next observation shortens it."""

    def observe(self, now: float, *, leads: bool, knows_successor: bool, is_serving: bool) -> None:
        """Record the current state. `is_serving` is false if the pod is known to be unready, terminating or fenced."""
        if self._leads and not leads:
            self.until = now + self._limit_s
        self._leads = leads
        if leads or not is_serving:
            self.until = -math.inf
        if knows_successor:
            self.until = min(self.until, now + SUCCESSION_S)


def defers(leader_for_s: float, *, by_transfer: bool, has_holder: bool, is_known_ready: bool) -> bool:
    """Return whether a new leader must leave the label and the routes alone for now (rule 3)."""
    return has_holder and not is_known_ready and not by_transfer and leader_for_s < DEFERRAL_S
