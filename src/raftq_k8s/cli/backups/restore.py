"""Restores the document of a backup into a running cluster, for `raftq data restore`."""

import sys
from collections.abc import Iterator
from contextlib import redirect_stdout
from pathlib import Path
from typing import NamedTuple

import msgspec

from raftq_k8s.cli.backups import sources as backups
from raftq_k8s.cli.common.output import Exit, confirm, fail, format_bytes, format_count, print_result
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.client import Client, NotAnObject, PreconditionFailed
from raftq_k8s.client.uploads import MAX_REQUEST_BYTES, upload_members
from raftq_k8s.state.document import Document
from raftq_k8s.state.machine import SnapshotDamaged

_PROGRESS_LINES = 10
_CONSEQUENCE = (
    "The backup is from another cluster. All data of the target will be replaced, and cannot be brought back."
)


class _Target(NamedTuple):
    """The running cluster, as it was before the restore."""

    cluster: str | None
    contents: str
    empty_revision: int | None
    """The revision of the document if it is empty, and otherwise `None`."""


async def restore_document(
    client: Client, file: Path, if_revision: int | None, *, is_confirmed: bool, as_json: bool
) -> int:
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
    restored = _describe_keys(keys)
    target = await _inspect(client)
    print(f"backup: cluster {header.cluster}, with {restored}", file=sys.stderr)
    print(f"target: cluster {target.cluster}, with {target.contents}", file=sys.stderr)
    needs_consent = not is_confirmed and target.cluster != header.cluster
    if needs_consent and target.empty_revision is None:
        if str(file) == "-":
            return fail(
                "cannot ask for confirmation, because standard input carries the backup; to replace all data of the "
                "target with that of another cluster, pass --yes",
                Exit.USAGE,
            )
        with redirect_stdout(sys.stderr):  # standard output has only the result
            if (refused := confirm((), _CONSEQUENCE, is_confirmed=False)) is not None:
                return refused
    must_stay_empty = needs_consent and target.empty_revision is not None and if_revision is None
    try:
        revision = await _replace(client, document, target.empty_revision if must_stay_empty else if_revision)
    except PreconditionFailed:
        if not must_stay_empty:
            raise
        return fail(
            f"a client has written to the empty cluster {target.cluster} during the restore, so nothing was changed. "
            "Stop the clients, and repeat the command",
            Exit.FAILURE,
        )
    result = {"revision": revision, "keys": keys, "backup": {"cluster": header.cluster, "revision": header.index}}
    print_result(as_json, result, f"restored {restored} from {origin}; the document now has revision {revision}")
    return 0


async def _inspect(client: Client) -> _Target:
    """Describe the running cluster. A linearizable read decides whether it is empty, because a status can be stale."""
    try:
        listing = await client.keys(limit=1)
    except NotAnObject:
        listing = None
    status = await client.status()
    if listing is None:
        return _Target(status.cluster, _describe_keys(None), None)
    if not listing.keys:
        return _Target(status.cluster, _describe_keys(0), listing.revision)
    return _Target(status.cluster, _describe_keys(status.document.key_count) if status.document else "keys", None)


def _describe_keys(keys: int | None) -> str:
    return "a document that is not a JSON object" if keys is None else format_count(keys, "key")


async def _replace(client: Client, document: Document, if_revision: int | None) -> int:
    print(f"restoring {format_bytes(document.size_bytes)}", file=sys.stderr)
    if backups.count_keys(document) is None or document.size_bytes <= MAX_REQUEST_BYTES:
        return await client.replace(msgspec.Raw(document.whole()[0]), if_revision=if_revision)
    async with client.session() as session:
        return await upload_members(session, _members_with_progress(document), if_revision)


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
