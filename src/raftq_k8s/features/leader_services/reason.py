"""The reasons why a leader Service changed its active pod, as stable codes and as descriptions for users."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class Reason(StrEnum):
    """The reason why a leader Service's active pod was chosen.

    It is stored in the annotation `raftq.io/reason`, and `GET /v1/services` returns it.

    The values look like sentences, but they must never change. During an upgrade, agents of different versions read
    each other's annotations to limit how often the active pod changes. To reword a reason, edit `_DESCRIPTIONS`.
    """

    FIRST = "no pod worked before"
    DELETED = "the previous pod is gone"
    TERMINATING = "the previous pod terminates"
    PROCESS_GONE = "the process of the previous pod ended"
    NODE_LOST = "the node of the previous pod is lost"
    NOT_READY = "the previous pod is not ready"
    UNREACHABLE = "the previous pod does not answer"
    MOVED = "moved on request"
    FOLLOWED = "the workload elected it"
    JOINED = "another leader Service of the workload leads to it"


_DESCRIPTIONS: Final[Mapping[str, str]] = {
    Reason.FIRST: "there was no active pod before",
    Reason.DELETED: "the previous pod is gone or no longer selected",
    Reason.TERMINATING: "the previous pod is terminating",
    Reason.PROCESS_GONE: "the previous pod began to refuse connections",
    Reason.NODE_LOST: "the previous pod or its node stopped responding",
    Reason.NOT_READY: "the previous pod is not ready or not listening",
    Reason.UNREACHABLE: "the previous pod does not respond",
    Reason.MOVED: "moved on request",
    Reason.FOLLOWED: "the workload elected this pod",
    Reason.JOINED: "another leader Service routes to this pod",
}


def describe(code: str) -> str:
    """Return the description of a `Reason` code for logs, Events and tables. An unknown code is returned unchanged."""
    return _DESCRIPTIONS.get(code, code)
