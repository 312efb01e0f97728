"""Why an unhealthy leader keeps its leadership, as the agents report it."""

from enum import StrEnum
from typing import Final


class StayReason(StrEnum):
    """The reason why an unhealthy leader does not hand over its leadership. The values appear in the HTTP API."""

    DISABLED = "disabled"
    PAUSED = "paused"
    STARTING = "starting"
    NO_SUCCESSOR = "no-successor"
    BACK_OFF = "back-off"
    API_UNAVAILABLE = "api-unavailable"
    TRANSFER_FAILED = "transfer-failed"

    @property
    def description(self) -> str:
        return _DESCRIPTIONS[self]


_DESCRIPTIONS: Final = {
    StayReason.DISABLED: "followPodReadiness is disabled for these pods",
    StayReason.PAUSED: "the cluster is paused",
    StayReason.STARTING: "the agent has only just started",
    StayReason.NO_SUCCESSOR: "no other pod is healthy and able to take over",
    StayReason.BACK_OFF: "leadership was handed over recently, and the back-off delay has not passed yet",
    StayReason.API_UNAVAILABLE: "the Kubernetes API is unavailable",
    StayReason.TRANSFER_FAILED: "the last attempt to transfer leadership failed",
}
