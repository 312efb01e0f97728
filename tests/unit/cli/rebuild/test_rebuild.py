import errno
import json
import shutil
from types import SimpleNamespace

import pytest

from raftq_k8s.agent.startup_tasks import read_join_restriction, read_recovery_record, restrict_join
from raftq_k8s.cli.common.output import Exit
from raftq_k8s.cli.rebuild.note import Phase
from raftq_k8s.kube.errors import KubeForbidden, KubeUnreachable
from raftq_k8s.raft.bootstrap import INDEX_MARGIN
from raftq_k8s.raft.types import MAX_TERM_JUMP
from raftq_k8s.storage.offline import inspect_volume
from tests.support.cli.backup_files import backup
from tests.support.cli.volume_copies import (
    DATABASE,
    append_write,
    backup_of,
    damage_database,
    lose_last_write,
    tear_copy,
)
from tests.support.cli.volume_world import BACKUP, CREDENTIAL, VolumeWorld, plain_statefulset

pytestmark = pytest.mark.slow

REBUILD = "rebuild backup.raftq --yes --timeout 30"
HIGH_TERM = 1 << 30
LACKS = "The file lacks data"


@pytest.fixture
def rebuild(raftq):
    """Return a function that rebuilds, checks that `first` leads a new cluster, and returns what its volume holds."""

    def run_command(world, options="", *, first="raftq-0", warning=None):
        outcome = raftq(world, f"{REBUILD} --json {options}")
        assert outcome.code == 0, outcome.err
        warnings = [each for each in outcome.err.splitlines() if "warning" in each and LACKS not in each]
        assert warning in "".join(warnings) if warning else not warnings
        stored = world.stored(first)
        assert world.leaders() == {json.loads(outcome.out)["cluster"]: first}
        assert (stored.document, world.note, world.temporary_pods) == (BACKUP, None, [])
        return stored

    return run_command


@pytest.fixture
def fails_unchanged(raftq):
    """Return a function that checks that a rebuild fails and changes no volume, and returns its standard error."""

    def run_command(world):
        files = world.files()
        outcome = raftq(world, REBUILD)
        assert (outcome.code, world.files(), world.temporary_pods) == (Exit.FAILURE, files, [])
        assert ("scale statefulset raftq --replicas=3" in outcome.err) == (world.replicas == 0)
        return outcome.err

    return run_command


def fail_at(world, broken):
    async def reset(step):
        if step == broken and not failed:
            failed.append(step)
            raise KubeUnreachable("reset")

    failed = []
    world.before = reset


@pytest.mark.parametrize("options", ["", "--json"])
def test_progress_and_result(raftq, world, closed_address, snapshot, options):
    outcome = raftq(world, f"{REBUILD} {options}")
    stored = world.stored("raftq-0")
    snapshot(outcome.err + outcome.out, {closed_address: "SERVER", stored.cluster: "NEW", str(stored.term): "TERM"})


@pytest.mark.parametrize(
    ("log", "cluster", "lacking"),
    [
        ("1:a 1:b 1:c", "old", []),
        ("1:a 1:b 1:c 1:d", "old", []),
        ("1:a 1:b", "old", ["raftq-1"]),
        ("1:a 1:b 2: 2: 2:", "old", ["raftq-1"]),
        ("1:a 1:b 1:other", "old", ["raftq-1"]),
        ("1:a 1:b", "other", ["raftq-1"]),
    ],
    ids=["same", "newer file", "older file", "older file with a longer log", "fork", "other cluster"],
)
def test_volumes_with_data_that_the_file_lacks_are_named(raftq, world, log, cluster, lacking):
    (world.machine / "backup.raftq").write_bytes(backup_of(log, cluster))
    outcome = raftq(world, f"{REBUILD} --json")
    assert (outcome.code, list(json.loads(outcome.out)["lacking"])) == (0, lacking)
    before_archiving = outcome.err.partition("writing the backup")[0]
    assert ("raftq --namespace shop salvage" in before_archiving) == bool(lacking)


@pytest.mark.parametrize(
    ("log", "cluster", "lack"),
    [
        ("1:a 1:b", "new", None),
        ("1:a 1:b 1:c 2:d", "new", '1 key ("d")'),
        ("1:a 1:b 2:a=2 2:d", "new", '1 key ("d"), and other values for 1 key ("a")'),
        ("1:a 1:b 1:c | 2:-c", "new", 'the deletion of 1 key ("c")'),
        ("1:a 1:b 1:c 2:-a |", "new", 'the deletion of 1 key ("a")'),
        ("1:a | 2:-a", "new", 'the deletion of 1 key ("a")'),
        ("1:a 1:b 1:c 2:-c |", "old", 'the deletion of 1 key ("c")'),
        ("1:a 1:b 1:c 1:w 1:x 1:y 1:z", "old", '4 keys ("w", "x", "y", …)'),
    ],
)
def test_warning_names_only_what_the_file_lacks(raftq, tmp_path, log, cluster, lack):
    world = VolumeWorld(tmp_path / "single", plain_statefulset(), ["1:"])
    shutil.rmtree(world.data("raftq-0"))
    world.write_volume("raftq-0", log, cluster=cluster)
    (world.machine / "backup.raftq").write_bytes(backup_of("1:a 1:b 1:c"))
    assert json.loads(raftq(world, f"{REBUILD} --json").out)["lacking"].get("raftq-0") == lack


@pytest.mark.parametrize(("text", "is_warned"), [(b"[1]", False), (b"[2]", True), (b'{"a":1}', True)])
def test_document_that_is_no_object_is_compared_as_a_whole(raftq, world, text, is_warned):
    (world.machine / "list.raftq").write_bytes(backup(text=b"[1]"))
    assert raftq(world, "rebuild list.raftq --yes").code == 0
    (world.machine / "backup.raftq").write_bytes(backup(text=text))
    assert (LACKS in raftq(world, REBUILD).out) == is_warned


def test_mistaken_rebuild_warns_but_undoing_it_does_not(raftq, tmp_path):
    world = VolumeWorld(tmp_path / "undone", plain_statefulset(), ["1:a 1:b 1:late"] * 3)
    (world.machine / "backup.raftq").write_bytes(backup_of("1:a 1:b"))
    assert 'raftq-0, raftq-1, raftq-2: 1 key ("late").' in raftq(world, REBUILD).out
    files = json.loads(raftq(world, "salvage saved --yes --json").out)["files"]
    [earlier] = [each["file"] for each in files if each["cluster"] == "old"]
    outcome = raftq(world, f"rebuild {earlier} --yes")
    assert (outcome.code, LACKS in outcome.out + outcome.err) == (0, False)


@pytest.mark.parametrize("late", ["1:c", "1:a=2", "1:-a", "1:-b 1:a=2 1:c"])
@pytest.mark.parametrize(
    ("steps", "is_warned"),
    [
        ("old, latest", False),
        ("unrelated, latest", False),
        ("old, older", True),
        ("old, unrelated", True),
        ("latest, old", True),
        ("old, write d, latest", True),
        ("old, write a=3, latest", True),
        ("old, write -b, latest", True),
        ("old, salvage, latest, salvaged", True),
    ],
)
def test_second_rebuild_warns_unless_it_only_undoes_the_first(raftq, tmp_path, late, steps, is_warned):
    log = f"1:a 1:b {late}"
    world = VolumeWorld(tmp_path / "single", plain_statefulset(), [f"{log} 2: 3:"])
    files = {
        "older": backup_of("1:a"),
        "old": backup_of("1:a 1:b"),
        "latest": backup_of(log),
        "unrelated": backup_of("1: 1: 1:a=7 1:b=8", "other"),
    }
    for step in steps.split(", "):
        if step.startswith("write"):
            append_write(world.data("raftq-0"), step.split()[1])
        elif step == "salvage":
            saved = json.loads(raftq(world, "salvage saved --yes --json").out)["files"]
            [name] = [each["file"] for each in saved if each["cluster"] != "old"]
            files["salvaged"] = (world.machine / name).read_bytes()
        else:
            (world.machine / "backup.raftq").write_bytes(files[step])
            lacking = json.loads(raftq(world, f"{REBUILD} --json").out)["lacking"]
    assert bool(lacking) == is_warned


def test_deletion_before_an_earlier_rebuild_is_found_in_the_archive(raftq, tmp_path):
    world = VolumeWorld(tmp_path / "single", plain_statefulset(), ["1:a 1:b 1:-b"])
    for log, lacking in ("1:a 1:b 1:-b", {}), ("1:a 1:b", {"raftq-0": 'the deletion of 1 key ("b")'}):
        (world.machine / "backup.raftq").write_bytes(backup_of(log))
        assert json.loads(raftq(world, f"{REBUILD} --json").out)["lacking"] == lacking


def test_elections_archives_and_empty_clusters_cause_no_warning(raftq, tmp_path):
    world = VolumeWorld(tmp_path / "elected", plain_statefulset(), ["1:a 2: 3:"] * 3)
    world.write_volume("raftq-0", "1:a 1:b", "archive/earlier")
    world.write_volume("raftq-1", "5:", cluster="empty")
    (world.machine / "backup.raftq").write_bytes(backup_of("1:a"))
    outcome = raftq(world, REBUILD)
    assert (outcome.code, "salvage" in outcome.out + outcome.err, "in archives" in outcome.out) == (0, False, True)


def test_volume_whose_wal_file_does_not_fit_is_compared_too(raftq, world):
    world.scale(0)
    tear_copy(world.data("raftq-1"))
    (world.machine / "backup.raftq").write_bytes(backup_of("1:a 1:b"))
    assert list(json.loads(raftq(world, f"{REBUILD} --json").out)["lacking"]) == ["raftq-1"]


def test_result_names_no_archives_if_the_volumes_were_empty(raftq, world):
    world.scale(0)
    for member in world.members:
        world.lose_volume(member)
    world.scale(3)
    outcome = raftq(world, REBUILD)
    assert (outcome.code, "archives" in outcome.out) == (0, False)


def test_old_data_is_archived_and_the_credentials_stay_in_place(rebuild, world):
    before = [world.stored(each) for each in world.members]
    rebuild(world)
    assert [world.archives(each) for each in world.members] == [[each] for each in before]
    assert {(world.data(each) / "raftq.secret").read_bytes() for each in world.members} == {CREDENTIAL}
    assert (world.replicas, world.agents) == (3, world.members)


def test_first_names_the_member_that_gets_the_data(rebuild, world):
    rebuild(world, "--first Raftq-2", first="raftq-2")
    assert world.stored("raftq-0") is None


def test_member_with_nofailover_does_not_get_the_data(rebuild, world):
    world.statefulset["spec"]["template"]["metadata"]["annotations"]["raftq.io/nofailover"] = "0"
    rebuild(world, first="raftq-1")


def test_stale_join_restriction_is_replaced(rebuild, world):
    restrict_join(world.data("raftq-1"), "recovered-long-ago")
    cluster = rebuild(world).cluster
    assert {read_join_restriction(world.data(each)) for each in world.members} == {cluster}


@pytest.mark.parametrize("place", ["ConfigMap", "volume", "archive", "copy that ends early", "former member"])
def test_term_starts_above_every_term_that_can_be_found(rebuild, world, place):
    if place == "ConfigMap":
        world.record_cluster("old", HIGH_TERM)
    elif place == "former member":
        world.scale(4)
        world.scale(3)
        world.write_volume("raftq-3", "1:a", term=HIGH_TERM)
    else:
        folder = world.write_volume("raftq-2", "1:a", "archive/x" if place == "archive" else ".", term=HIGH_TERM)
        if place == "copy that ends early":
            lose_last_write(folder)
            world.scale(0)
    assert rebuild(world).term > HIGH_TERM


def test_invalid_term_in_the_config_map_is_ignored(rebuild, world):
    world.record_cluster("old", MAX_TERM_JUMP + 1)
    assert rebuild(world).term < HIGH_TERM


def test_revision_starts_above_the_backup(rebuild, world):
    (world.machine / "backup.raftq").write_bytes(backup("saved", 1 << 40))
    assert rebuild(world).revision > 1 << 40


def test_same_file_restored_twice_gives_higher_terms_and_revisions(rebuild, world):
    once = rebuild(world)
    world.write(once.cluster, "later")
    twice = rebuild(world)
    assert twice.cluster != once.cluster
    assert twice.term > once.term
    assert twice.revision > once.revision + INDEX_MARGIN
    assert BACKUP | {"later": 1} in [each.document for each in world.archives("raftq-0")]


def test_new_cluster_replaces_the_recorded_one_or_else_that_of_the_backup(rebuild, world):
    rebuild(world)
    assert read_recovery_record(world.data("raftq-0")).recovered_from == "old"
    world.objects["configmaps"].clear()
    rebuild(world)
    assert read_recovery_record(world.data("raftq-0")).recovered_from == "saved"


@pytest.mark.parametrize("lost", [["raftq-0"], ["raftq-1"], ["raftq-0", "raftq-1", "raftq-2"]], ids=" ".join)
def test_missing_pvcs_are_no_obstacle(rebuild, world, lost):
    world.scale(0)
    for member in lost:
        world.lose_volume(member)
    rebuild(world)
    assert world.agents == world.members
    assert ("POST persistentvolumeclaims/data-raftq-0" in world.steps) == ("raftq-0" in lost)


def test_pvc_of_the_first_member_that_is_stuck_in_its_deletion_is_named(fails_unchanged, world):
    world.scale(0)
    world.claims["data-raftq-0"]["metadata"]["deletionTimestamp"] = "2026-01-05T09:00:00Z"
    assert "data-raftq-0 is still being deleted" in fails_unchanged(world)


def test_reason_why_the_first_member_gets_no_pvc_is_quoted(fails_unchanged, world):
    async def refuse(step):
        if step.startswith("POST persistentvolumeclaims"):
            raise KubeForbidden("exceeded quota: storage")

    world.scale(0)
    world.lose_volume("raftq-0")
    world.before = refuse
    assert "exceeded quota: storage" in fails_unchanged(world)


def test_pvc_that_a_scale_down_has_left_is_archived_but_gets_no_agent(rebuild, tmp_path):
    world = VolumeWorld(tmp_path / "four", plain_statefulset(), ["1:a"] * 4)
    world.scale(3)
    cluster = rebuild(world).cluster
    assert (world.stored("raftq-3"), read_join_restriction(world.data("raftq-3"))) == (None, cluster)
    assert world.agents == world.members[:3]
    created = [each for each in world.steps if each.startswith("POST pods")]
    assert created[-1] == "POST pods/raftq-3", "it must not take a member's share of a quota"


@pytest.mark.parametrize("obstacle", ["quota", "mount"])
def test_unreachable_pvc_of_a_former_member_is_only_a_warning(rebuild, tmp_path, obstacle):
    world = VolumeWorld(tmp_path / "four", plain_statefulset(), ["1:a"] * 4)
    world.scale(3)
    if obstacle == "quota":
        world.quota = 3
    else:
        world.unmountable = {"data-raftq-3"}
    rebuild(world, warning="data-raftq-3")


def test_damaged_volume_is_archived_too(rebuild, world):
    world.scale(0)
    damage_database(world.data("raftq-0"))
    (world.data("raftq-1") / DATABASE).write_bytes(b"not a database" * 1000)
    rebuild(world, warning="raftq-1 cannot be read")
    for member in ("raftq-0", "raftq-1"):
        [archive] = world.data(member).glob("archive/*")
        assert not inspect_volume(archive).sound


def test_copy_that_cannot_be_downloaded_is_a_warning(rebuild, world):
    fail_at(world, "send raftq-1")
    rebuild(world, warning="raftq-1 cannot be read")


def test_unmountable_pvc_of_a_member_is_named_and_deleting_it_helps(fails_unchanged, rebuild, world):
    world.unmountable = {"data-raftq-2"}
    error = fails_unchanged(world)
    assert "data-raftq-2 yet: MountVolume.SetUp failed" in error
    assert "docs/recovery.md#if-a-command-fails" in error
    world.lose_volume("raftq-2")
    world.unmountable = set()
    rebuild(world)
    assert world.agents == world.members


@pytest.mark.parametrize("obstacle", ["node", "exec", "image", "sandbox", "other node", "driver", "lost pod", "quota"])
def test_intact_pvc_is_not_to_be_deleted(fails_unchanged, world, obstacle):
    events = {
        "sandbox": ("FailedCreatePodSandBox", "no IP addresses available"),
        "driver": ("FailedMount", "driver name disk.example.org not found in the list of registered CSI drivers"),
        "other node": ("FailedAttachVolume", "Multi-Attach error for volume"),
    }
    if obstacle == "lost pod":
        world.lost_pods = {"raftq-2"}
    else:
        world.scale(0)
    if obstacle == "node":
        world.unschedulable = {"raftq-2"}
    elif obstacle == "exec":
        world.exec_errors = {"raftq-2": KubeUnreachable("status 500")}
    elif obstacle == "image":
        world.missing_images = {world.statefulset["spec"]["template"]["spec"]["containers"][0]["image"]}
    elif obstacle == "quota":
        world.quota = 2
    elif obstacle in events:
        world.unmountable, world.mount_failure = {"data-raftq-2"}, events[obstacle]
    error = fails_unchanged(world)
    assert "raftq-2" in error
    assert "delete the PVC" not in error


@pytest.mark.parametrize(
    "message",
    [
        "mount failed: exit status 32: wrong fs type, bad option, bad superblock on /dev/vde",
        'path "/mnt/disks/1" does not exist',
        "'fsck' found errors on device /dev/vde but could not correct them: RUN fsck MANUALLY",
        "rpc error: code = NotFound desc = volume not found",
        "input/output error",
    ],
)
def test_failed_mount_is_no_evidence_that_the_data_is_gone(fails_unchanged, world, message):
    world.scale(0)
    world.unmountable, world.mount_failure = {"data-raftq-2"}, ("FailedMount", message)
    error = fails_unchanged(world)
    assert message in error
    assert "delete the PVC" not in error


@pytest.mark.parametrize("phase", ["Pending", "Lost"])
def test_pvc_without_a_volume_may_be_deleted_only_if_it_has_lost_one(fails_unchanged, world, phase):
    world.scale(0)
    world.unschedulable = {"raftq-2"}
    world.claims["data-raftq-2"]["status"]["phase"] = phase
    if phase == "Pending":
        world.warn(world.claims["data-raftq-2"], "ProvisioningFailed", "context deadline exceeded")
    assert ("delete the PVC data-raftq-2" in fails_unchanged(world)) == (phase == "Lost")


def test_new_volume_is_placed_only_after_the_bound_ones(fails_unchanged, rebuild, world):
    world.scale(0)
    world.lose_volume("raftq-0")
    world.unschedulable = {"raftq-2"}
    assert "temporary pod for the Bound PVC data-raftq-2: 0/3 nodes" in fails_unchanged(world)
    assert "POST pods/raftq-0" not in world.steps
    world.unschedulable = set()
    rebuild(world)


def test_new_volume_does_not_wait_for_a_pod_that_a_required_spread_holds_back(rebuild, world):
    async def fill_the_empty_zone(step):
        if step == "POST pods/raftq-0":
            world.unschedulable = set()

    world.scale(0)
    world.lose_volume("raftq-0")
    world.unschedulable, world.after = {"raftq-2"}, fill_the_empty_zone
    world.scheduler_message = "0/3 nodes are available: 1 node(s) didn't match pod topology spread constraints"
    rebuild(world)


def test_pod_that_waits_for_a_node_is_removed_before_the_others_free_theirs(fails_unchanged, world):
    world.scale(0)
    world.claims["data-raftq-2"]["status"]["phase"] = "Pending"
    world.unschedulable = {"raftq-2"}
    fails_unchanged(world)
    assert next(each for each in world.steps if each.startswith("DELETE")) == "DELETE pods/raftq-2"


def test_agent_on_a_lost_node_keeps_the_other_volumes_from_being_archived(fails_unchanged, world):
    world.lost_pods = {"raftq-2"}
    assert "worker-1" in fails_unchanged(world)


def test_full_volume_is_named(fails_unchanged, world, monkeypatch):
    def disk_usage(folder):
        return SimpleNamespace(free=1 << 20 if folder == world.data("raftq-1") else 1 << 30)

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    error = fails_unchanged(world)
    assert "data-raftq-1" in error
    assert "data-raftq-0" not in error


def test_volume_that_fills_up_while_the_backup_is_written_is_left_as_it_was(fails_unchanged, world, monkeypatch):
    def start_from_backup(*_):
        (world.data("raftq-0") / "rebuild" / DATABASE).write_bytes(b"half")
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("raftq_k8s.node.offline_recovery.start_from_backup", start_from_backup)
    assert "raftq-0: the volume is full" in fails_unchanged(world)


def test_scale_up_while_stopping_changes_no_volume(fails_unchanged, world):
    async def scale_up(step):
        if step == "POST pods/raftq-0":
            world.scale(3)

    world.after = scale_up
    assert "Argo CD" in fails_unchanged(world)


@pytest.mark.parametrize("moment", ["stage raftq-0", "switch raftq-1", "switch raftq-0"])
def test_scale_up_while_archiving_starts_no_agent_early(rebuild, world, moment):
    async def scale_up(step):
        if step == moment:
            world.scale(3)
        assert not step.startswith("switch") or world.agents == []

    world.before = scale_up
    rebuild(world, warning="Argo CD")


def test_repeat_keeps_the_writes_of_a_new_cluster_that_started_before_it_was_recorded(raftq, world):
    """The temporary pods are evicted after the last volume, and something scales the StatefulSet up."""

    async def reset(step):
        if step == "switch raftq-0":
            raise KubeUnreachable("reset")

    world.after = reset
    assert raftq(world, REBUILD).code == Exit.FAILURE
    world.pods.clear()
    world.scale(3)
    world.write(world.note.cluster, "later")
    fail_at(world, "send raftq-0")  # the decision must not depend on a download
    outcome = raftq(world, f"{REBUILD} --json")
    assert (outcome.code, json.loads(outcome.out)["resumed"]) == (0, True)
    assert world.stored("raftq-0").document == BACKUP | {"later": 1}


def test_note_of_an_earlier_salvage_does_not_decide_the_number_of_pods(raftq, tmp_path):
    world = VolumeWorld(tmp_path / "grown", plain_statefulset(), ["1:a"] * 3)
    assert raftq(world, "salvage saved --yes").code == 0
    world.scale(5)
    world.scale(0)
    outcome = raftq(world, REBUILD)
    assert (outcome.code, world.replicas) == (0, 5)
    assert "inferred from its PVCs" in outcome.err


def test_scaling_during_an_interrupted_rebuild_does_not_shrink_the_new_cluster(raftq, world):
    fail_at(world, "switch raftq-0")
    assert raftq(world, REBUILD).code == Exit.FAILURE
    world.scale(1)
    assert (raftq(world, REBUILD).code, world.replicas) == (0, 3)


def test_other_first_member_after_an_interruption_leaves_one_cluster(rebuild, raftq, world):
    fail_at(world, "switch raftq-0")
    assert raftq(world, REBUILD).code == Exit.FAILURE
    rebuild(world, "--first raftq-1", first="raftq-1")
    assert not [each for each in world.files() if "/rebuild/" in each]


def test_failed_repeat_still_keeps_the_agents_off_the_half_restored_volumes(raftq, world):
    fail_at(world, "switch raftq-2")
    raftq(world, REBUILD)
    fail_at(world, "stage raftq-0")
    assert "--replicas" not in raftq(world, REBUILD).err
    assert (world.note.phase, world.temporary_pods) == (Phase.ARCHIVING, world.members)


@pytest.mark.parametrize("crashing", ["raftq-0", "raftq-2"])
def test_wait_for_the_members_is_bounded_and_a_repeat_only_waits(raftq, world, crashing):
    world.crashing = {crashing}
    outcome = raftq(world, REBUILD)
    assert (outcome.code, world.note.phase, world.replicas) == (Exit.FAILURE, Phase.STARTED, 3)
    assert crashing in outcome.err.splitlines()[-1]
    world.crashing = set()
    world.write(world.note.cluster, "later")
    files, pods = world.files(), json.dumps(world.pods)
    assert json.loads(raftq(world, f"{REBUILD} --json").out)["resumed"]
    assert (world.files(), json.dumps(world.pods), world.note) == (files, pods, None)


def test_other_file_after_a_timeout_starts_over(rebuild, raftq, world):
    (world.machine / "other.raftq").write_bytes(backup(text=b"{}"))
    world.crashing = {"raftq-2"}
    assert raftq(world, "rebuild other.raftq --yes --timeout 30").code == Exit.FAILURE
    world.crashing = set()
    rebuild(world)


@pytest.mark.parametrize(("max_voters", "code"), [("2", 0), ("5", Exit.FAILURE)])
def test_command_waits_for_as_many_voters_as_the_agents_allow(raftq, world, max_voters, code):
    agent = world.statefulset["spec"]["template"]["spec"]["containers"][0]
    agent["env"].append({"name": "RAFTQ_MAX_VOTERS", "value": max_voters})
    world.learners = 1
    assert raftq(world, REBUILD).code == code
