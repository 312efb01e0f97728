"""Fixed phrases in the agent's log. `raftq doctor` searches for them to diagnose problems.

Never change these phrases, because `raftq doctor` also reads the logs of other raftq versions. The text around them may
change.
"""

from typing import Final

ROLE_MISSING: Final = "bind the Role"
DISCOVERY_FAILED: Final = "peer discovery failed"
NO_PEERS: Final = "no peers discovered yet"
LOOP_STALLED: Final = "event loop stalled"
