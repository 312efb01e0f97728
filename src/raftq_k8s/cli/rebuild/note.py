"""The annotation in which `raftq salvage` and `raftq rebuild` record their progress on the StatefulSet.

With it, a repeated command knows the earlier number of replicas, and which steps it must not repeat.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

import msgspec

from raftq_k8s.raft.types import ClusterId

ANNOTATION: Final = "raftq.io/restore"
TEMPORARY_LABEL: Final = "raftq.io/temporary"
"""Label of the temporary pods. Its value is the StatefulSet's name."""


class Phase(StrEnum):
    STOPPED = "stopped"
    """The agents were stopped, and their volumes are unchanged."""
    SALVAGED = "salvaged"
    """`raftq salvage` has finished, and has left the agents stopped."""
    ARCHIVING = "archiving"
    """Some volumes may be archived already. The temporary pods must stay, so that no agent starts."""
    STARTED = "started"
    """The agents of the new cluster may be running. Clients may have written, so a repeated command only waits."""


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    phase: Phase
    replicas: int
    arguments: tuple[str, ...]
    """The command's name and its own arguments, with which it can be repeated."""
    plan: str = ""
    """Identifies the backup and the first member of a rebuild."""
    cluster: ClusterId | None = None
    """ID of the new cluster, from the phase `archiving` on."""
    generation: int = 0
    """The StatefulSet's `metadata.generation` when it was scaled to 0."""


def read_note(annotations: Mapping[str, str], generation: int) -> Note | None:
    """Return the note among a StatefulSet's annotations, or `None` if it is missing, invalid or outdated.

    A note about unchanged volumes stays when the user starts the agents. It must not explain a later scaling to 0,
    which is at least two generations later.
    """
    try:
        note = msgspec.json.decode(annotations.get(ANNOTATION, ""), type=Note)
    except msgspec.DecodeError:
        return None
    is_outdated = note.phase in (Phase.STOPPED, Phase.SALVAGED) and generation >= note.generation + 2
    return None if is_outdated else note
