"""The size of the replicated document, as the HTTP API reports it."""

from typing import Final

import msgspec

NEARLY_FULL: Final = 0.8
"""Fraction of the limit from which the CLI, the web UI and the dashboard warn, as RaftqDocumentFillingUp does."""
EMPTY_BYTES: Final = len(b"{}")


class DocumentSize(msgspec.Struct, frozen=True):
    """The size of one member's copy of the replicated document."""

    size_bytes: int
    """Size of the document's JSON, in bytes."""
    limit_bytes: int
    """Largest possible size. A write that would exceed it fails with status 507."""
    key_count: int
    """Number of keys. 0 if the document is not a JSON object."""

    @property
    def is_empty(self) -> bool:
        return self.size_bytes <= EMPTY_BYTES

    @property
    def percent(self) -> int:
        """Share of the limit in use. It is rounded down, so that 80% always comes with the warning."""
        return 100 * self.size_bytes // self.limit_bytes

    @property
    def is_nearly_full(self) -> bool:
        return self.size_bytes >= NEARLY_FULL * self.limit_bytes
