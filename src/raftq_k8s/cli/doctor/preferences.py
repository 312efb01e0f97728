"""Finds the preferences for the leader that match no member, and therefore have no effect.

A pod that is down or has yet to be created still counts as a member, and may be in any zone.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.controllers.handover.transfer_target import member_ordinal
from raftq_k8s.raft.types import MemberId

PREFERENCES = "preferences"
_GUIDE = "docs/operations.md#choose-where-the-leader-runs"


class Preferences(NamedTuple):
    priorities: Collection[int] = ()
    """The ordinals in `leader_priority`."""
    zone: str = ""
    nofailover: Collection[int] = ()
    """The ordinals in the chart value `nofailover`."""


def check_preferences(
    wanted: Preferences, members: Collection[str], zones: Mapping[str, str | None] | None
) -> Iterator[Finding]:
    """Yield a warning for each preference that matches none of `members`.

    `zones` has the zone of each member whose node is known. It is `None` if the agents do not use Kubernetes.
    """
    by_ordinal = dict(sorted((member_ordinal(MemberId(name)), name) for name in members))
    names = ", ".join(by_ordinal.values())
    for setting, listed in ("leaderPriority (leader_priority)", wanted.priorities), ("nofailover", wanted.nofailover):
        if unknown := sorted({*listed} - {*by_ordinal}):
            found = f"{setting} lists {', '.join(map(str, unknown))}, but no member has such an ordinal"
            yield Finding.warning(PREFERENCES, f"{found}; the members are {names}", f"correct the list; see {_GUIDE}")
    if not wanted.zone:
        return
    ignored = f"leaderZone (leader_zone) is {wanted.zone}, but"
    if zones is None:
        found = f"{ignored} the agents do not use the Kubernetes API, so they know no zones"
        yield Finding.warning(PREFERENCES, found, "prefer members with leader_priority instead")
    elif all(name in zones and zones[name] != wanted.zone for name in members):
        places = ", ".join(f"{name} is in {zones[name] or 'no zone'}" for name in by_ordinal.values())
        advice = (
            "choose one of these zones, or move a pod to that zone"
            if any(zones[name] for name in members)
            else "give the nodes the label topology.kubernetes.io/zone, or remove the preference"
        )
        yield Finding.warning(PREFERENCES, f"{ignored} no member runs there: {places}", f"{advice}; see {_GUIDE}")
