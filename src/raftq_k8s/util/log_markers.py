"""Fixed phrases in the agent's log. `raftq doctor` searches for them to diagnose problems.

Never change these phrases, because `raftq doctor` also reads the logs of other raftq versions. The text around them may
change.
"""

from typing import Final

ROLE_MISSING: Final = "bind the Role"
DISCOVERY_FAILED: Final = "peer discovery failed"
NO_PEERS: Final = "no peers discovered yet"
RUN_AS_OWNER: Final = "run raftq sidecar with --run-as"
"""Followed by a space and the `USER:GROUP` that owns the agent's directory."""
DISK_STALLED: Final = "disk has stalled"
LEADER_DISK_STALLED: Final = "disk had stalled"
"""Part of the cause of a handover, which a former leader logs after `DISK_STALLED`."""
LOST_DATA: Final = "has lost data: raftq had saved"
LOOP_STALLED: Final = "event loop stalled"
