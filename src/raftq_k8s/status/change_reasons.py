"""The one wording of each reason for a change of leader, for the CLI, the web UI, the dashboards and the runbooks."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from raftq_k8s.status.node import Failover, TransferCause


class ChangeReason(NamedTuple):
    text: str
    """At most 30 characters, so that `raftq history` fits 80 columns."""
    is_fault: bool
    """Whether the change shows that something was wrong, unlike a rollout or a requested handover."""


CHANGE_REASONS: Final[Mapping[str, ChangeReason]] = {
    "first": ChangeReason("agents started", is_fault=False),
    "transfer": ChangeReason("handover", is_fault=False),
    "connection-lost": ChangeReason("leader crashed or disconnected", is_fault=True),
    "silent": ChangeReason("leader stopped responding", is_fault=True),
    "quorum-lost": ChangeReason("leader lost the quorum", is_fault=True),
    "deposed": ChangeReason("leader saw a higher term", is_fault=True),
    "unknown": ChangeReason("unknown", is_fault=True),
    TransferCause.REQUESTED: ChangeReason("handover: requested", is_fault=False),
    TransferCause.SHUTDOWN: ChangeReason("handover: pod shut down", is_fault=False),
    TransferCause.PREFERENCE: ChangeReason("handover: preferred leader", is_fault=False),
    TransferCause.POD_NOT_READY: ChangeReason("handover: pod not ready", is_fault=True),
    TransferCause.POD_NOT_SELECTED: ChangeReason("handover: pod labels changed", is_fault=True),
    TransferCause.APPLICATION_UNHEALTHY: ChangeReason("handover: application failed", is_fault=True),
    TransferCause.DISK_FULL: ChangeReason("handover: disk full", is_fault=True),
    TransferCause.DISK_STALLED: ChangeReason("handover: disk stalled", is_fault=True),
    TransferCause.API_UNREACHABLE: ChangeReason("handover: no Kubernetes API", is_fault=True),
}
"""The keys are the values of `Failover.reason` and `Failover.cause`, which are also those of the metrics' `reason`."""


def describe_change(change: Failover) -> str:
    """Return why the leader changed, in a few words. A code from a newer raftq version is shown unchanged."""
    if change.closed_port is not None:
        return f"handover: port {change.closed_port} closed"
    if known := CHANGE_REASONS.get(change.cause or change.reason):
        return known.text
    return f"handover: {change.cause}" if change.cause else change.reason
