"""Volume maintenance that the previous process scheduled, and that runs before the volume is opened.

A member that learns that it was *removed* is fenced: it stops participating, and records that on its volume. The next
process archives the volume and rejoins as a new incarnation. The same happens to a member that was *rolled back* to an
old copy of its volume, but only once its cluster has a leader with a quorum that can accept it. Until then, the old
copy may be the only data that is left.

A process that is fenced while it is serving keeps running, so that it can be inspected. A process that is fenced at
startup, before it has participated in anything, restarts immediately, so that a pod that returns with an old volume
rejoins automatically.

The volume holds two more records. One is the only cluster that this member may join, as requested by `raftq recover
--join`. The other is the cluster from which this member's cluster was recovered, which is needed for the bootstrap
record in the ConfigMap.
"""

import asyncio
import logging
import shutil
from collections.abc import Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from typing import Literal, TypeAlias

import msgspec
from aiohttp import ClientError, ClientSession, ClientTimeout

from raftq_k8s.kube.bootstrap_record import RecoveryRecord
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import leads_for_sure
from raftq_k8s.raft.types import ClusterId, Incarnation, Milliseconds
from raftq_k8s.storage.offline import archive_volume, finish_archiving, owner_of_volume
from raftq_k8s.storage.permissions import check_access
from raftq_k8s.storage.schema import replace_file

_FENCED_FILE = "raftq.fenced"
_JOIN_FILE = "raftq.joins"
_RECOVERED_FILE = "raftq.recovered"

_PROBE_TIMEOUT_S = 2.0
_POLL_S = 1.0

log = logging.getLogger(__name__)

FencedKind: TypeAlias = Literal["removed", "rolled-back"]

FENCING_REJECTIONS: Mapping[str, FencedKind] = {"removed": "removed", "rolled-back": "rolled-back"}
"""Kinds of handshake rejection after which a volume can no longer be used."""


class FencedVolume(msgspec.Struct, frozen=True):
    """The record of why the previous process was fenced and stopped participating."""

    kind: FencedKind
    cluster: ClusterId
    incarnation: Incarnation
    """Incarnation of the volume that was rejected."""
    others: tuple[str, ...]
    """HTTP addresses of the other members, `host:port`."""


HasLeader: TypeAlias = Callable[[ClusterId, tuple[str, ...]], Awaitable[bool]]
"""Returns whether the cluster has a leader with a quorum, by querying the given HTTP addresses."""


async def run_startup_tasks(data: Path, has_leader: HasLeader) -> None:
    """Finish any interrupted archiving, and archive the volume if the previous process was fenced and that is safe.

    Raise `VolumeUnusable` if the volume is not accessible or cannot be archived.
    """
    check_access(data)  # this comes first, so that an unreadable record is not mistaken for a missing one
    if (folder := finish_archiving(data)) is not None:
        log.warning("finished archiving the previous volume: it is in %s", folder)
    fenced = _read_fenced_volume(data)
    if fenced is None:
        return
    owner = owner_of_volume(data)
    if owner is None or owner.incarnation != fenced.incarnation:
        (data / _FENCED_FILE).unlink()
        return
    if not await may_be_archived(fenced, has_leader):
        log.warning(
            "this volume is an outdated copy; it will be archived only when cluster %s has a leader with a quorum",
            fenced.cluster,
        )
        return
    folder = archive_volume(data, f"{fenced.incarnation}-{fenced.kind}")
    (data / _FENCED_FILE).unlink()
    if fenced.kind == "removed":
        _delete_earlier_archives(folder)
    log.warning(
        "this member was fenced (%s): its volume was archived in %s, and it rejoins with an empty volume",
        fenced.kind,
        folder,
    )


def _delete_earlier_archives(latest: Path) -> None:
    """Delete all archived volumes of this removed member except `latest`.

    An autoscaler may remove the member every day, and the other members have its data.
    """
    for folder in latest.parent.glob("*-removed*"):
        if folder != latest:
            shutil.rmtree(folder, ignore_errors=True)


async def watch_fencing(
    node: Raftq, data: Path, has_leader: HasLeader, restart: Callable[[], object], poll_s: float = _POLL_S
) -> None:
    """Wait until this member is fenced, and record that on the volume.

    If the member has not caught up since it started, call `restart` as soon as the volume may be archived.
    """
    while (fenced := fenced_volume(node)) is None:  # noqa: ASYNC110 (no event to wait for)
        await asyncio.sleep(poll_s)
    try:
        await asyncio.to_thread(write_fenced_volume, data, fenced)
    except OSError as error:  # the next process learns it again from its peers
        log.warning("cannot record on the volume that this member was fenced (%s): %s", fenced.kind, error)
    while True:
        if not node.status().caught_up and await may_be_archived(fenced, has_leader):
            restart()
            return
        await asyncio.sleep(poll_s)


def fenced_volume(node: Raftq) -> FencedVolume | None:
    """Return the record of why this member is fenced, or `None` unless it was removed or rolled back."""
    status = node.status()
    kind = FENCING_REJECTIONS.get(status.fenced or "")
    if kind is None or status.cluster is None or status.incarnation is None:
        return None
    others = tuple(member.http_address for member in node.members.statuses() if member.http_address)
    return FencedVolume(kind, status.cluster, status.incarnation, others)


async def may_be_archived(fenced: FencedVolume, has_leader: HasLeader) -> bool:
    return fenced.kind == "removed" or await has_leader(fenced.cluster, fenced.others)


def write_fenced_volume(data: Path, fenced: FencedVolume) -> None:
    replace_file(data / _FENCED_FILE, msgspec.json.encode(fenced))


def _read_fenced_volume(data: Path) -> FencedVolume | None:
    """Return the stored record, or `None` if it is missing or damaged. Peers will then reject the member again."""
    try:
        return msgspec.json.decode((data / _FENCED_FILE).read_bytes(), type=FencedVolume)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None


class _Status(msgspec.Struct):
    """The fields of `GET /v1/status` that are needed here."""

    cluster: ClusterId | None
    established: bool
    quorum_left_ms: Milliseconds
    leader_http: str | None = None


async def has_leader(cluster: ClusterId, members: tuple[str, ...]) -> bool:
    """Return whether a member of the cluster reports over HTTP that it leads with a quorum.

    Query `members`, given as `host:port`, and also the leader that they report. That leader's address may be missing
    from `members`, if it was down when this member was fenced.
    """
    async with ClientSession(timeout=ClientTimeout(_PROBE_TIMEOUT_S)) as session:
        statuses = await _statuses(session, cluster, members)
        named = {status.leader_http for status in statuses if status.leader_http}.difference(members)
        statuses += await _statuses(session, cluster, named)
        return any(map(leads_for_sure, statuses))


async def _statuses(session: ClientSession, cluster: ClusterId, members: Iterable[str]) -> list[_Status]:
    found = await asyncio.gather(*(_status(session, member) for member in members))
    return [status for status in found if status is not None and status.cluster == cluster]


async def _status(session: ClientSession, member: str) -> _Status | None:
    try:
        async with session.get(f"http://{member}/v1/status") as response:
            return msgspec.json.decode(await response.read(), type=_Status)
    except (ClientError, TimeoutError, OSError, msgspec.DecodeError) as error:
        log.debug("cannot get the status of %s: %r", member, error)
        return None


def restrict_join(data: Path, cluster: ClusterId) -> None:
    """Record on the volume that this member may join only `cluster`."""
    replace_file(data / _JOIN_FILE, cluster.encode())


def allow_any_join(data: Path) -> None:
    (data / _JOIN_FILE).unlink(missing_ok=True)


def read_join_restriction(data: Path) -> ClusterId | None:
    """Return the only cluster that this member may join, or `None` if it may join any."""
    try:
        return ClusterId((data / _JOIN_FILE).read_text().strip())
    except OSError:
        return None


def write_recovery_record(data: Path, recovered: RecoveryRecord) -> None:
    replace_file(data / _RECOVERED_FILE, msgspec.json.encode(recovered))


def read_recovery_record(data: Path) -> RecoveryRecord | None:
    """Return the last recovery that was started on this volume, even if it was not completed, or `None`."""
    try:
        found = msgspec.json.decode((data / _RECOVERED_FILE).read_bytes(), type=dict[str, ClusterId])
        if "out_of" in found:  # the name of this field in the first 0.1.0 release
            found["recovered_from"] = found.pop("out_of")
        return msgspec.convert(found, RecoveryRecord)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None
