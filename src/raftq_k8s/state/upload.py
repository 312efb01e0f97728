"""Upload of a document that is too large for one entry of the log.

The entries of an upload add keys to a second document, which readers cannot see, and the last entry replaces the
current document with it. So readers see either the old document or the new one, and an interrupted upload changes
nothing. An upload belongs to a client session. It is dropped when that session is closed or expires, or when another
session begins an upload. There is only one upload at a time, because each member keeps it in memory.
"""

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import Applied, DocumentResult, FinishUpload, RevisionMismatch, UploadCommand, UploadKeys
from raftq_k8s.state.document import Document


class Upload:
    """A large document that a client session is uploading in several parts."""

    def __init__(self, session: int, limit_bytes: int) -> None:
        self.session = session
        self.document = Document(limit_bytes)

    def apply(self, index: Index, command: UploadCommand, replaced: Document) -> DocumentResult:
        """Apply an upload command: `UploadKeys` adds keys, and `FinishUpload` moves all keys into the document
        `replaced`.

        `FinishUpload` returns a `RevisionMismatch` if a condition fails or the number of keys is wrong. In the second
        case, `found` is the actual number of keys, and `condition` is the number of conditions.
        """
        match command:
            case UploadKeys(members):
                return self.document.add_members(index, members)
            case FinishUpload(keys, conditions):  # pragma: no branch
                for number, condition in enumerate(conditions):
                    if not condition.holds(replaced.revision):
                        return RevisionMismatch(index, replaced.revision, number)
                if (found := self.document.key_count) != keys:
                    return RevisionMismatch(index, found, len(conditions))
                return replaced.replace_by(index, self.document)


def is_finished(command: UploadCommand, result: DocumentResult) -> bool:
    return isinstance(command, FinishUpload) and isinstance(result, Applied)
