"""Decides whether the other members rule out the recovery of a member. The agent and `raftq recover` both ask.

1. A peer that knows a leader rules it out, because the recovery would fork a running cluster.
2. A peer with a newer log rules it out, because the recovery would lose that peer's writes.
3. A peer that runs but withholds its status rules it out, because either may be true of it.

A peer that is down does not count, since that is what a recovery is for.
"""

from collections.abc import Iterable, Mapping

from raftq_k8s.status.node import NodeStatus

_SALVAGE = (
    "On Kubernetes, raftq salvage lets you choose among the copies (see "
    "docs/recovery.md#you-have-only-volumes-or-archives)"
)


def compare_with_peers(
    chosen: NodeStatus, statuses: Iterable[NodeStatus], withheld: Mapping[str, str], doctor: str = "raftq doctor"
) -> str | None:
    """Return why `chosen` must not be recovered, or `None` if no peer rules that out.

    `statuses` may include that of `chosen`, and those of other clusters. `withheld` has the cause for each peer that
    runs but has given no status. `doctor` is the command that the message suggests.
    """
    peers = [each for each in statuses if each.cluster == chosen.cluster and each.member != chosen.member]
    peers.sort(key=lambda peer: peer.member)
    if served := next((peer for peer in peers if peer.leader is not None and peer.fenced is None), None):
        return (
            f"cannot recover {chosen.member}, because {served.member} reports that the cluster has the leader "
            f"{served.leader}; nothing was changed. To find out why {chosen.member} has no leader, run {doctor}"
        )
    newest = max(peers, key=_log_position, default=chosen)
    if _log_position(newest) > _log_position(chosen):
        return _describe_newer(chosen, newest)
    if withheld:
        peer, cause = min(withheld.items())
        return (
            f"cannot recover {chosen.member}, because {peer} is running and may have a newer log, but its status "
            f"cannot be read ({cause}); nothing was changed. Remove that cause, or stop {peer} to give up its writes, "
            f"and try again. {_SALVAGE}"
        )
    return None


def is_refusal(http_status: int) -> bool:
    """Return whether an error response shows that a peer runs. A proxy answers for a stopped peer with a 5xx status."""
    return http_status < 500


def _describe_newer(chosen: NodeStatus, newest: NodeStatus) -> str:
    excluded = f", which is excluded from the cluster ({newest.fenced})," if newest.fenced else ""
    instead = "" if newest.fenced else f"Recover {newest.member} instead. "  # an excluded one may have another history
    return (
        f"cannot recover {chosen.member} (log {_describe_log(chosen)}), because {newest.member}{excluded} has a newer "
        f"log ({_describe_log(newest)}); nothing was changed. {instead}To give up the writes of {newest.member}, stop "
        f"it and repeat this command. {_SALVAGE}"
    )


def _log_position(status: NodeStatus) -> tuple[int, int]:
    """Return the key by which a Raft election compares logs."""
    return status.last_term or 0, status.last_index


def _describe_log(status: NodeStatus) -> str:
    term = "" if status.last_term is None else f" in term {status.last_term}"
    return f"up to index {status.last_index}{term}"
