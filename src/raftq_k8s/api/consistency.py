"""The query parameter `consistency` of reads and backups. It takes one of these values:

- `linearizable` (default): the response includes every write that any node acknowledged before the read began. Any node
  can serve it: the node requests a read index from the leader, and waits until it has applied the log up to that index
  (dissertation §6.4).
- `lease`: the same guarantee, as long as clocks run at similar rates. If the setting `lease_reads` is on, a leader
  that holds the leader lease responds without contacting other nodes. Otherwise the read is served as `linearizable`.
- `local`: the response shows what this node has applied. It may be stale, but it is always committed.
"""

from aiohttp import web

from raftq_k8s.api import spec
from raftq_k8s.api.problems import Problem, no_leader
from raftq_k8s.node.errors import NoLeader
from raftq_k8s.node.raftq import Raftq

CONSISTENCY = spec.parameter(
    "query",
    "consistency",
    {"enum": ["linearizable", "lease", "local"], "default": "linearizable"},
    "consistency level of the read",
)


def is_local(request: web.BaseRequest) -> bool:
    return _level(request) == "local"


async def wait_until_current(raftq: Raftq, request: web.BaseRequest, timeout_s: float) -> None:
    """Wait until this member has every acknowledged write, for a read that is not `local`.

    Raise `Problem` or `Overloaded` if the read cannot be served.
    """
    try:
        match _level(request):
            case "linearizable":
                await raftq.read(timeout_s)
            case "lease":
                await raftq.lease_read(timeout_s)
            case _:
                detail = "the query parameter consistency must be linearizable, lease or local"
                raise Problem(400, "bad-consistency", "Invalid consistency parameter", detail)
    except NoLeader:
        raise no_leader(
            "cannot read the latest data: the leader may be unavailable, or this member may lag behind it. Retry, "
            "or use ?consistency=local to read this member's possibly stale copy"
        ) from None


def _level(request: web.BaseRequest) -> str:
    return request.query.get("consistency", "linearizable") if request.query_string else "linearizable"
