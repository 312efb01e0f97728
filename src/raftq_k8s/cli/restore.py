"""Restores the document of a backup into a running cluster, for `raftq data restore`."""

import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec

from raftq_k8s.cli import backups
from raftq_k8s.cli.common.output import Exit, fail, format_bytes, print_result
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.client import Client
from raftq_k8s.client.uploads import MAX_REQUEST_BYTES, upload_members
from raftq_k8s.state.document import Document
from raftq_k8s.state.machine import SnapshotDamaged

_PROGRESS_LINES = 10


async def restore_document(client: Client, file: Path, if_revision: int | None, *, as_json: bool) -> int:
    """Verify a backup, replace the cluster's document with it, and return the exit code. Raises `ClientError`."""
    name = backups.input_name(file)
    print(f"verifying {name}", file=sys.stderr)
    try:
        header, state = backups.read_input(file)
    except OSError as error:
        return fail(f"cannot read {name}: {error.strerror or error}. Nothing was changed", Exit.USAGE)
    except SnapshotDamaged as error:
        return fail(f"{name}: {error}. Nothing was changed", Exit.FAILURE)
    document = state.document
    keys = backups.count_keys(document)
    origin = f"the backup of cluster {header.cluster} up to revision {header.index}"
    if keys == 0:
        emptying = selected().raftq("data replace '{}'")
        return fail(
            f"{origin} is empty, so nothing was changed; choose another backup. To empty the document on purpose, run "
            f"{emptying}",
            Exit.FAILURE,
        )
    if keys is not None and (key := _oversized_key(document)) is not None:
        return fail(
            f"the key {key!r} and its value exceed the request limit of {format_bytes(MAX_REQUEST_BYTES)}, so nothing "
            "was changed. To restore this backup, start a new cluster from it. On Kubernetes, run "
            f"{selected().on_kubernetes('rebuild FILE')} (see docs/recovery.md#you-have-a-backup-file). "
            "Elsewhere, use raftq snapshot restore",
            Exit.FAILURE,
        )
    print(f"restoring {format_bytes(document.size_bytes)}", file=sys.stderr)
    if keys is None or document.size_bytes <= MAX_REQUEST_BYTES:
        revision = await client.replace(msgspec.Raw(document.whole()[0]), if_revision=if_revision)
    else:
        async with client.session() as session:
            revision = await upload_members(session, _members_with_progress(document), if_revision)
    restored = "a document that is not a JSON object" if keys is None else "1 key" if keys == 1 else f"{keys:,} keys"
    result = {"revision": revision, "keys": keys, "backup": {"cluster": header.cluster, "revision": header.index}}
    print_result(as_json, result, f"restored {restored} from {origin}; the document now has revision {revision}")
    return 0


def _oversized_key(document: Document) -> str | None:
    """Return the first key that no request can carry. Patches can grow a value to that size."""
    for key, (value, _) in document.items():
        if len(msgspec.json.encode({key: msgspec.Raw(value)})) > MAX_REQUEST_BYTES:
            return key
    return None


def _members_with_progress(document: Document) -> Iterator[tuple[str, bytes]]:
    step = document.key_count // _PROGRESS_LINES + 1
    for number, (key, (value, _)) in enumerate(document.items(), start=1):
        if number % step == 0:
            print(f"uploading key {number:,} of {document.key_count:,}", file=sys.stderr)
        yield key, value
