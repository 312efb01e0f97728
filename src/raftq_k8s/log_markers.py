"""Fixed strings by which `raftq doctor` recognizes a cause in the log of a pod that is not ready.

They are codes, although they read like phrases. The doctor also reads the logs of other versions, so these strings must
never change. The text around them may.
"""

from typing import Final

ROLE_MISSING: Final = "bind the Role"
DISCOVERY_FAILED: Final = "peer discovery failed"
NO_PEERS: Final = "no peers discovered yet"
LOOP_STALLED: Final = "event loop stalled"
