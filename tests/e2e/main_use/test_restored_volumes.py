"""The manual's commands restore copies of all volumes, abandon a recovery, and get data back from an archive.

Each procedure must end with three voters that have the same document, in the cluster that the ConfigMap records.
"""

import json
import re
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support import timeouts
from tests.support.cluster.backup_manual import Manual, commands_with
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, NAME, Release
from tests.support.documented_commands import commands_under
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

FIRST, SECOND, THIRD = MEMBERS
RESTORE_PAGE, RECOVERY_PAGE = "docs/restore-volumes.md", "docs/recovery.md"
[STOP] = commands_under(RESTORE_PAGE, "2. Stop the agents")
[CHECK] = commands_under(RESTORE_PAGE, "3. Choose a volume")
[EMPTY] = commands_under(RESTORE_PAGE, "4. Empty the other volumes")
START, RECOVER, CLEAR_RECORD = commands_under(RESTORE_PAGE, "5. Start a new cluster")
START_EMPTY, LOAD = commands_under(RESTORE_PAGE, "If no volume is valid")
START_OLD, FORGET_RECOVERY = commands_under(RECOVERY_PAGE, "Abandon a recovery")
_, MOVE_BACK = commands_under(RECOVERY_PAGE, "Get data back from an archive")
EXPORT = commands_with("snapshot show /data --document")

WATERMARK, DATABASE = "raftq.watermark", "raftq.sqlite raftq.sqlite-wal"
REPORT = re.compile(
    r"(?P<folder>/data\S*) is (?P<verdict>valid|damaged).*\s+member +(?P<member>[^,]+),.*\s+cluster +(?P<cluster>\w+)\n"
    r"(?: +\w.*\n)*? +log +entries \d+ to (?P<index>\d+), last term (?P<term>\d+)"
)


class Candidate(NamedTuple):
    """A volume or an archive, as the manual's check prints it. The one with the newest log is the greatest."""

    last_term: int
    last_index: int
    member: str
    folder: str
    cluster: str
    is_valid: bool


@pytest.fixture
def manual(release: Release, image: Image, tmp_path: Path) -> Manual:
    """Return the manual for a cluster in which every member has the document `{"before": 1}`."""
    manual = Manual(release.namespace, image, tmp_path)
    manual.run("""echo '{"before": 1}' | raftq --namespace raftq data replace -""")
    wait_same_document(release)
    return manual


def write(release: Release, key: str) -> None:
    eventually(lambda: release.put(release.services[BY_LABEL], key, 1, 7.0).status in (200, 201), f"a write of {key}")


def wait_same_document(release: Release) -> Any:
    def same() -> Any:
        current = release.json(release.services[BY_LABEL], "/v1/data")
        own = [release.json(release.place(pod), "/v1/data?consistency=local") for pod in release.pods.values()]
        return current if own == [current] * len(MEMBERS) else None

    return eventually(same, "the leader's document on every member")


def recorded_cluster(release: Release) -> Any:
    return release.get("configmap", f"{NAME}-bootstrap")["data"].get("cluster")


def final_document(release: Release) -> Any:
    """Wait for three voters in the recorded cluster, write the key `after`, and return the members' document."""
    release.wait_settled()
    eventually(lambda: {recorded_cluster(release)} == release.clusters(), "the cluster in the ConfigMap", every_s=1)
    write(release, "after")
    return wait_same_document(release)


def copy_files(manual: Manual, member: str, files: str) -> None:
    """Add files of a running member to its copy on this machine. tar fails if a file changes meanwhile."""
    pack = f"kubectl --namespace raftq exec {member} -- tar --create --directory /data {files}"
    copy = f"set -o pipefail; mkdir -p {member}; {pack} | tar --extract --directory {member}; echo done"
    eventually(lambda: manual.run(copy), f"a copy of the files of {member}")


def restore_copies(release: Release, manual: Manual) -> None:
    """Do what a backup tool does: replace all volumes with their copies, and leave out the agents' EndpointSlices."""
    manual.run(STOP)
    release.kubectl("delete", "endpointslices", "--selector=endpointslice.kubernetes.io/managed-by=raftq")
    for member in MEMBERS:
        unpack = "kubectl --namespace raftq exec --stdin restore -- sh -c 'rm -rf /data/* && tar -x -C /data'"
        fill = f"(cd {member} && tar --create raftq.*) | {unpack}"
        manual.run(re.sub(".* exec restore .*", fill, CHECK), f"data-{member}")


def candidates(manual: Manual, *members: str) -> list[Candidate]:
    output = "".join(manual.run(CHECK, f"data-{member}") for member in members)
    return [
        Candidate(int(term), int(index), member, folder, cluster, verdict == "valid")
        for folder, verdict, member, cluster, index, term in REPORT.findall(output)
    ]


def recover(manual: Manual, member: str, cluster: str) -> None:
    """Repeat the manual's command until the agent accepts it. Without a terminal, it needs `--yes`."""
    command = RECOVER.replace(f"--stdin --tty {FIRST}", member).replace("7f3c91d2a04be655", f"{cluster} --yes")
    eventually(lambda: manual.run(command), f"{member} to recover", timeouts.RECOVERY_S, every_s=2)


def continue_from(release: Release, manual: Manual, chosen: Candidate) -> None:
    """Follow the manual from the choice of a volume or archive to the end."""
    if chosen.folder != "/data":
        manual.run(MOVE_BACK.replace("ARCHIVE", Path(chosen.folder).name), f"data-{chosen.member}")
    for member in MEMBERS:
        if member != chosen.member:
            manual.run(EMPTY, f"data-{member}")
    manual.run(START)
    recover(manual, chosen.member, chosen.cluster)
    release.wait_settled()
    manual.run(CLEAR_RECORD)


def recover_first_alone(release: Release, manual: Manual) -> str:
    """Recover the first member while the others are stopped, and write the key `recovered`. Return the old cluster."""
    [old] = release.clusters()
    manual.run(STOP)
    release.kubectl("scale", "statefulset", NAME, "--replicas=1")
    recover(manual, FIRST, old)
    eventually(lambda: recorded_cluster(release) != old, "the recovery in the ConfigMap", every_s=1)
    write(release, "recovered")
    return old


def test_newest_of_the_copies_is_kept_although_the_pods_have_started(release: Release, manual: Manual) -> None:
    [old] = release.clusters()
    for member in MEMBERS:
        release.wait_transferred(member)
        write(release, member)
        copy_files(manual, member, f"{WATERMARK} {DATABASE}")  # in this order, the copy is as good as a disk snapshot
    restore_copies(release, manual)
    release.kubectl("scale", "statefulset", NAME, "--replicas=2")
    eventually(release.leading, "a leader among the older copies", timeouts.RECOVERY_S)
    manual.run(START)
    eventually(lambda: THIRD in release.pods and release.status(THIRD), "the agent on the newest copy")

    manual.run(STOP)
    chosen = max(each for each in candidates(manual, *MEMBERS) if each.is_valid)
    manual.run(EXPORT.replace("show /data", f"show {chosen.folder}"), f"data-{chosen.member}")
    continue_from(release, manual, chosen)

    kept = json.loads((manual.folder / "document.json").read_text())
    assert kept.keys() >= {"before", FIRST, SECOND}
    assert final_document(release) == kept | {"after": 1}
    assert old not in release.clusters()


def test_document_is_exported_if_no_copy_is_valid(release: Release, manual: Manual) -> None:
    for member in MEMBERS:
        copy_files(manual, member, DATABASE)
        write(release, member)
        wait_same_document(release)
    for member in MEMBERS:
        copy_files(manual, member, WATERMARK)
    restore_copies(release, manual)
    manual.run(START)
    eventually(lambda: sum(pod.restarts > 0 for pod in release.pods.values()) == len(MEMBERS), "all agents to exit")

    manual.run(STOP)
    found = candidates(manual, *MEMBERS)
    assert [each.is_valid for each in found] == [False] * len(MEMBERS)
    manual.run(EXPORT.replace("document.json", "document.json || test $? = 1"), f"data-{max(found).member}")
    for member in MEMBERS:
        manual.run(EMPTY, f"data-{member}")
    manual.run(START_EMPTY)
    release.wait_settled()
    manual.run(LOAD)

    assert final_document(release) == {"before": 1, FIRST: 1, SECOND: 1, "after": 1}


def test_abandoned_recovery_returns_to_the_old_cluster(release: Release, manual: Manual) -> None:
    old = recover_first_alone(release, manual)

    manual.run(STOP)
    manual.run(EMPTY, f"data-{FIRST}")
    manual.run(START_OLD)
    release.wait_settled()
    manual.run(FORGET_RECOVERY)

    assert final_document(release) == {"before": 1, "after": 1}
    assert release.clusters() == {old}


def test_archive_replaces_the_data_of_a_recovered_cluster(release: Release, manual: Manual) -> None:
    old = recover_first_alone(release, manual)
    release.kubectl("scale", "statefulset", NAME, "--replicas=2")
    eventually(lambda: SECOND in release.pods, "the second pod")
    eventually(lambda: release.status(SECOND)["cluster"] not in (old, None), "an archived volume", timeouts.RECOVERY_S)

    manual.run(STOP)
    [archive] = [each for each in candidates(manual, SECOND) if each.cluster == old]
    continue_from(release, manual, archive)

    assert final_document(release) == {"before": 1, "after": 1}
