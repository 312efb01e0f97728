"""All code that uses private attributes of aiohttp, and the list of versions on which it may run.

Any aiohttp release can change these attributes. On a version that is not in `TESTED_VERSIONS`, the server therefore
uses `PortableConnection` instead of `InspectingConnection`, with these effects:

- A request body with a malformed chunk may get 408 after `BODY_TIMEOUT_S`, instead of 400 immediately.
- Headers that exceed `MAX_HEADER_BYTES` in total get 431 only after `HEADER_GRACE_S`. If they are complete by then,
  the request is served.
- A connection that the client has closed or half-closed stays open for a few more iterations of the event loop, and
  its last response does not announce `Connection: close`.

To add a version, compare its `web_protocol.py` with the code here, list the version, and run `make test-all`.
"""

from typing import Any, Final

import aiohttp

from raftq_k8s.api.connections import MAX_HEADER_BYTES, Connection

TESTED_VERSIONS: Final = frozenset({"3.14.5"})
"""Exact versions, because aiohttp also changes private attributes in patch releases."""


def is_tested_version() -> bool:
    """Return whether `InspectingConnection` may be used with the installed version of aiohttp."""
    return aiohttp.__version__ in TESTED_VERSIONS


class InspectingConnection(Connection):
    """A connection that looks at aiohttp's queue of parsed requests."""

    __slots__ = ()

    @property
    def may_have_pipelined_requests(self) -> bool:
        return bool(self._messages)

    def resume_reading(self, *args: Any, **kwargs: Any) -> None:
        # aiohttp calls this after every body that was read, and would needlessly rerun its parser
        if self._reading_paused:
            super().resume_reading(*args, **kwargs)

    def _close_after_due_responses(self) -> bool:
        if not self._request_count or (self._waiter is not None and not self._waiter.done()):
            return False
        if not self._messages:
            self.close()  # takes effect after the current response
        return True

    def _check_received(self, size_bytes: int) -> None:
        if self._waiter is not None and not self._waiter.done():  # no complete request yet: these are headers
            self._header_bytes += size_bytes
            if self._header_bytes > MAX_HEADER_BYTES:
                self._refuse_headers()
        else:
            self._header_bytes = 0
            self._end_broken_body()

    def _is_body_cut_off(self) -> bool:
        # aiohttp queues a parser error as if it were the next request, and leaves the reader of the body waiting. While
        # the body is unfinished, anything in the queue must be such an error.
        return self._has_ended or bool(self._messages)
