"""After each disaster, `raftq salvage` and `raftq rebuild` bring back the acknowledged writes.

Each test has its own installation, in a namespace that enforces the restricted Pod Security Standard. It must end with
all members as voters of a new cluster, with one document, and with that cluster in the bootstrap ConfigMap.
"""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.admission import admission_policies
from tests.support.cluster.backup_manual import Manual, commands_with
from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, Release, namespace
from tests.support.cluster.restore_commands import (
    REBUILD_BACKUP,
    SALVAGE,
    Terminal,
    assert_rebuilt,
    rebuild_command,
    recorded_cluster,
    write_more,
)
from tests.support.cluster.route_history import labelled_at
from tests.support.cluster.sidecar_store import AGENT_FOLDER, API_SERVICE, SidecarStore
from tests.support.cluster.volume_copies import VolumeCopies, unmountable
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

FIRST, SECOND, THIRD = MEMBERS
SAVE = commands_with("raftq --namespace raftq snapshot save")


@pytest.fixture
def release(access: Access, request: pytest.FixtureRequest) -> Iterator[Release]:
    """Return a release that the test has yet to install. A test can name another class as the fixture's parameter."""
    with namespace("restored") as name, getattr(request, "param", Release)(access, name) as release:
        yield release


@pytest.fixture
def terminal(release: Release, tmp_path: Path) -> Terminal:
    return Terminal(release, tmp_path)


def wait_cluster(release: Release) -> str:
    """Wait until the release has settled and the ConfigMap records its cluster. Return the cluster's ID."""
    release.wait_settled()
    [cluster] = release.clusters()
    eventually(lambda: recorded_cluster(release) == cluster, "the cluster in the ConfigMap", every_s=0.5)
    return cluster


def write_to(release: Release, member: str, key: str) -> int:
    """Write a key through one member, and return its revision."""

    def write() -> int | None:
        answer = release.put(release.place(release.pods[member]), key, 1) if member in release.pods else None
        return answer.json()["revision"] if answer and answer.status in (200, 201) else None

    return eventually(write, f"{member} to store {key}", timeouts.RECOVERY_S, every_s=0.2)


def document_in(terminal: Terminal, file: Path) -> Object:
    return dict(json.loads(terminal.run(f"raftq snapshot show {file} --document").output))


def file_of(cluster: str, files: list[Path]) -> Path:
    [file] = [each for each in files if each.name.startswith(cluster)]
    return file


def set_exact_quota(release: Release) -> None:
    """Give the namespace a ResourceQuota that its present pods and PVCs use up."""
    resources = ("pods", "persistentvolumeclaims", "requests.cpu", "requests.memory", "limits.memory")
    release.kubectl("create", "quota", "exact", "--hard=" + ",".join(f"{each}=1T" for each in resources))
    used = eventually(lambda: release.get("quota", "exact")["status"].get("used"), "the quota's usage", every_s=0.5)
    assert used["pods"] == str(len(MEMBERS))
    release.kubectl("patch", "quota", "exact", "--patch", json.dumps({"spec": {"hard": used}}))
    eventually(lambda: release.get("quota", "exact")["status"]["hard"] == used, "the exact quota", every_s=0.5)


def wait_crash_loop(release: Release, *members: str) -> None:
    def is_looping() -> bool:
        return all(member in release.pods and release.pods[member].restarts >= 2 for member in members)

    eventually(is_looping, f"{', '.join(members)} to crash repeatedly", timeouts.RECOVERY_S)


def test_disk_snapshots_from_different_moments_keep_the_writes_before_the_earliest(
    release: Release, image: Image, faults: Faults, terminal: Terminal, tmp_path: Path, figures: list[str]
) -> None:
    """The two older copies elect a leader before the newest one starts. The quota has no room for another pod."""
    release.install(image)
    old = wait_cluster(release)
    set_exact_quota(release)
    copies = VolumeCopies(release, faults, tmp_path)
    before_copy = {}
    with AcknowledgedWrites(release, "key-") as writes:
        for member in MEMBERS:
            release.wait_transferred(member)
            before_copy[member] = write_more(writes)
            copies.take_snapshot(member)
    copies.restore_all()
    release.scale(2)
    eventually(release.leading, "a leader among the older copies", timeouts.RECOVERY_S)
    release.scale(3)
    eventually(lambda: THIRD in release.pods and release.status(THIRD), "the agent on the newest copy")

    files = terminal.run(SALVAGE).files
    terminal.run(rebuild_command(files[0]))

    assert assert_rebuilt(release, before_copy[FIRST], old) == document_in(terminal, files[0])
    figures.append(terminal.summarize("disk snapshots", before_copy[FIRST]))


def test_copies_that_end_early_are_preferred_to_a_stale_valid_copy(
    release: Release, image: Image, faults: Faults, terminal: Terminal, tmp_path: Path, figures: list[str]
) -> None:
    """In a file-system backup, only the copy of a member that had stopped long before is valid."""
    release.install(image)
    old = wait_cluster(release)
    copies = VolumeCopies(release, faults, tmp_path)
    with AcknowledgedWrites(release, "key-") as writes:
        write_more(writes)
        copies.take_snapshot(FIRST)
        write_more(writes)
        before_backup = write_more(writes)
        for member in (SECOND, THIRD):
            copies.copy_file_by_file(member, writes)
    copies.restore_all()
    release.scale(3)
    wait_crash_loop(release, SECOND, THIRD)
    assert release.status(FIRST)["cluster"] == old

    [file] = terminal.run(SALVAGE).files
    terminal.run(rebuild_command(file))

    assert_rebuilt(release, before_backup, old)
    figures.append(terminal.summarize("file-system backup", before_backup))


@pytest.mark.parametrize("release", [SidecarStore], indirect=True)
def test_five_sidecars_in_a_crash_loop_are_rebuilt_without_a_change_to_the_application(
    release: SidecarStore, image: Image, faults: Faults, terminal: Terminal, tmp_path: Path, figures: list[str]
) -> None:
    """With the policy OrderedReady, the StatefulSet does not remove such pods when it is scaled to 0."""
    release.create(image)
    old = wait_cluster(release)
    application_files = release.describe_application_files()
    assert [mode for path, (mode, *_) in application_files.items() if path.name == "key"] == ["0o100600"] * 5
    copies = VolumeCopies(release, faults, tmp_path, AGENT_FOLDER)
    with AcknowledgedWrites(release, "key-", API_SERVICE) as writes:
        before_backup = write_more(writes)
        for member in release.members:
            copies.copy_file_by_file(member, writes)
    kill_agents = faults.killer(release.namespace, release.members, "agent")
    with faults.stalled(release.namespace, release.members, "agent"):
        for member in release.members:
            copies.put_back(member)
        kill_agents()
    wait_crash_loop(release, *release.members)

    [file] = terminal.run(SALVAGE).files
    terminal.run(rebuild_command(file))

    assert_rebuilt(release, before_backup, old)
    assert release.describe_application_files() == application_files
    figures.append(terminal.summarize("five sidecars", before_backup))


def test_mistaken_recovery_is_undone_with_the_plain_manifests_and_their_admission_policies(
    release: Release, image: Image, faults: Faults, terminal: Terminal, tmp_path: Path, figures: list[str]
) -> None:
    """A stale member is recovered, and the others archive the newer writes to join it."""
    with admission_policies(release.namespace):
        (overlay := tmp_path / "overlay").mkdir()
        release.apply_manifests(image, overlay)
        old = wait_cluster(release)
        copies = VolumeCopies(release, faults, tmp_path)
        with AcknowledgedWrites(release, "key-") as writes:
            write_more(writes)
            copies.take_snapshot(FIRST)
            write_more(writes)
        release.stop()
        copies.put_back(FIRST)
        release.scale(1)
        recover = partial(release.kubectl, "exec", FIRST, "--", "raftq", "recover", old, "--yes")
        eventually(recover, "the recovery", timeouts.RECOVERY_S, every_s=2)
        write_to(release, FIRST, "recovered")
        mistaken = wait_cluster(release)
        for replicas in (2, 3):
            release.scale(replicas)
            release.wait_settled()
        assert release.clusters() == {mistaken}

        files = terminal.run(SALVAGE).files
        terminal.run(rebuild_command(file_of(old, files)))

        assert files == [file_of(mistaken, files), file_of(old, files)]
        assert "recovered" not in assert_rebuilt(release, writes.acknowledged, old, mistaken)
        assert "recovered" in document_in(terminal, files[0])
    figures.append(terminal.summarize("mistaken recovery", writes.acknowledged))


@pytest.mark.usefixtures("fault_injector")
def test_two_clusters_become_one_with_the_data_of_the_chosen_file(
    release: Release, image: Image, terminal: Terminal, tmp_path: Path, figures: list[str]
) -> None:
    """The old members accept a write while a restored member is down. The ConfigMap records the discarded cluster.

    They would serve nothing if the ConfigMap still listed them as replaced, so it is emptied as by a forced upgrade.
    """
    release.install(image)
    old = wait_cluster(release)
    manual = Manual(release.namespace, image, tmp_path)
    with AcknowledgedWrites(release, "key-") as writes:
        before_backup = write_more(writes)
        manual.run(SAVE)
    release.stop()
    manual.restore_volume(FIRST)
    release.scale(1)
    write_to(release, FIRST, "restored")
    [restored] = release.clusters()
    release.stop()
    release.empty_bootstrap_record()
    with unmountable(release, FIRST):
        release.scale(3)
        write_to(release, SECOND, "revived")
    assert release.clusters() == {old, restored}

    files = terminal.run(SALVAGE).files
    recorded = recorded_cluster(release)
    [chosen] = [file_of(cluster, files) for cluster in (old, restored) if cluster != recorded]
    terminal.run(rebuild_command(chosen))

    documents = {cluster: document_in(terminal, file_of(cluster, files)) for cluster in (old, restored)}
    assert documents[old].keys() & {"restored", "revived"} == {"revived"}
    assert documents[restored].keys() & {"restored", "revived"} == {"restored"}
    assert assert_rebuilt(release, before_backup, old, restored) == document_in(terminal, chosen)
    figures.append(terminal.summarize("two clusters", before_backup))


def test_backup_file_replaces_all_lost_volumes_and_terms_rise_with_each_rebuild(
    release: Release, image: Image, terminal: Terminal, tmp_path: Path, figures: list[str]
) -> None:
    """The first member has `nofailover`, so the second one must get the data."""

    def write_later() -> tuple[int, int]:
        """Write a key that the backup lacks, and return the term and the revision."""
        leader = release.wait_settled()
        return leader.term, write_to(release, leader.name, "later")

    release.install(image, "--set-json=nofailover=[0]")
    clusters = [wait_cluster(release)]
    with AcknowledgedWrites(release, "key-") as writes:
        before_backup = write_more(writes)
        Manual(release.namespace, image, tmp_path).run(SAVE)
    saved = document_in(terminal, Path("backup.raftq"))
    term, revision = write_later()
    release.delete_all_volumes()

    for attempt in ("all volumes lost", "the same file again"):
        terminal = Terminal(release, tmp_path)
        terminal.run(REBUILD_BACKUP)

        assert assert_rebuilt(release, before_backup, *clusters) == saved
        earlier_term, earlier_revision = term, revision
        term, revision = write_later()
        assert term > earlier_term
        assert revision > earlier_revision
        figures.append(terminal.summarize(attempt, before_backup))
        clusters += release.clusters()
    assert labelled_at(release.watch.pods.history, FIRST, since=0.0) is None
