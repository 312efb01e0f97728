"""Keeps a function of `State.run` from reaching the document in any other way than through its `data`."""

from contextvars import ContextVar
from typing import Protocol

from raftq_k8s.client.http import DATA_PATH, UPLOAD_PATH, HttpRequest

_DOCUMENT_PATHS = (DATA_PATH, UPLOAD_PATH, "/v1/transactions", "/v1/sessions", "/v1/events", "/v1/snapshot")


class RunningCall(Protocol):
    has_ended: bool


running_call: ContextVar[RunningCall | None] = ContextVar("running_call", default=None)
"""The call whose function has started the current task. Such a task can outlive the function."""


def refuse_nested_call() -> None:
    if _is_in_function():
        raise RuntimeError("calls of State.run cannot be nested: call the other function directly with `data`")


def refuse_bypassing_request(request: HttpRequest) -> None:
    """Raise `RuntimeError` if a function would read or write the document outside its transaction."""
    if _is_in_function() and request.path.startswith(_DOCUMENT_PATHS):
        raise RuntimeError(
            "a function of State.run cannot read or write through a Client, because its transaction would not cover "
            "that: use data.get, data.keys, data.put or data.delete, or call the Client before or after State.run"
        )


def _is_in_function() -> bool:
    call = running_call.get()
    return call is not None and not call.has_ended
