import json
import shlex
from unittest import mock

import pytest

from raftq_k8s.cli.common.output import Exit
from raftq_k8s.cli.rebuild.file_comparison import hash_values
from raftq_k8s.cli.rebuild.note import Phase
from raftq_k8s.kube.errors import KubeUnreachable
from raftq_k8s.node.offline_recovery import read_backup
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import Write
from raftq_k8s.state.commands import ReplaceDocument, encode
from raftq_k8s.storage.offline import archive_volume
from tests.support.cli.volume_copies import DATABASE, damage_database, lose_last_write, read_files, tear_copy
from tests.support.cli.volume_world import CREDENTIAL, VolumeWorld, plain_statefulset, sidecar_statefulset
from tests.support.raft.volume_contents import write

pytestmark = pytest.mark.slow

SALVAGE = "salvage saved --yes"
NEWEST = {"a": 1, "b": 1, "c": 1}


@pytest.fixture
def salvage(raftq):
    """Return a function that salvages, checks the exit code and that no volume has changed, and returns the JSON."""

    def run_command(world, code=0):
        files = world.files()
        outcome = raftq(world, f"{SALVAGE} --json --timeout 30")
        assert (outcome.code, world.files()) == (code, files), outcome.err
        return json.loads(outcome.out)

    return run_command


def documents(world, report):
    return [json.loads(read_backup(world.machine / each["file"])[1].document.whole()[0]) for each in report["files"]]


def test_usual_result_is_one_file_and_stopped_agents(salvage, world, snapshot):
    report = salvage(world)
    assert documents(world, report) == [NEWEST]
    assert (world.replicas, world.pods, world.note.phase) == (0, {}, Phase.SALVAGED)
    snapshot(json.dumps(report, indent=1))


def test_table_of_one_file(raftq, world, closed_address, snapshot):
    outcome = raftq(world, SALVAGE)
    snapshot(outcome.err + outcome.out, {closed_address: "SERVER"})


def test_table_of_several_files_says_how_they_differ(raftq, tmp_path, snapshot):
    logs = ["1:a 1:b 1:c 1:d 1:e 1:f 1:g", "1:a 1:b 3: 3:a=2 3:x", "1:a", "1:a", "1:a"]
    world = VolumeWorld(tmp_path / "forked", plain_statefulset(), logs)
    lose_last_write(world.data("raftq-0"))
    world.write_volume("raftq-2", "7:a 7:b 7:c |", "archive/one", cluster="earlier")
    world.write_volume("raftq-2", "7:a", "archive/two", cluster="earlier")
    damage_database(world.data("raftq-3"))
    archive_volume(world.data("raftq-4"), "removed")
    world.scale(0)
    outcome = raftq(world, SALVAGE)
    assert outcome.code == Exit.FAILURE
    snapshot(outcome.out)


def test_each_file_is_decoded_only_once_for_the_comparison(salvage, tmp_path):
    world = VolumeWorld(tmp_path / "forked", plain_statefulset(), ["1:a 2:x", "1:a 3:y", "1:a 4:z"])
    with mock.patch("raftq_k8s.cli.rebuild.salvage.hash_values", wraps=hash_values) as decode:
        assert (len(salvage(world)["files"]), decode.call_count) == (3, 3)


def test_files_with_the_same_document_are_described_as_such(raftq, world):
    world.write_volume("raftq-0", "5:c 5:b 5:a", "archive/earlier", cluster="earlier")
    assert "same keys and values as file 1" in raftq(world, SALVAGE).out


@pytest.mark.parametrize(("folder", "has_usual_choice"), [("archive/left", True), (".", False)])
def test_advice_names_the_file_that_undoes_a_recovery(raftq, tmp_path, folder, has_usual_choice):
    world = VolumeWorld(tmp_path / "recovered", plain_statefulset(), ["1:a 1:b"] * 3)
    world.write_volume("raftq-0", "9:x", "archive/unrelated", cluster="unrelated")
    world.write_volume("raftq-1", "5:a", folder, cluster="replaced")
    world.record_cluster("old", 1, recovered_from="unrelated,replaced")
    printed = raftq(world, SALVAGE).out
    assert "of cluster replaced" in printed.partition("File 3")[2]
    assert "choose file 3" in printed
    assert ("usual choice" in printed) == has_usual_choice


def test_empty_document_is_not_recommended(raftq, tmp_path):
    world = VolumeWorld(tmp_path / "emptied", plain_statefulset(), ["5:"] * 3)
    world.write_volume("raftq-1", "1:a 1:b", "archive/earlier", cluster="earlier")
    assert "File 1 is empty" in raftq(world, SALVAGE).out


def test_unreadable_volumes_are_not_called_empty(raftq, world):
    world.unmountable = {world.claim_of(each) for each in world.members}
    assert "Keep the volumes" in raftq(world, f"{SALVAGE} --timeout 20").out


def test_printed_command_rebuilds_the_cluster(salvage, raftq, world):
    [file] = salvage(world)["files"]
    _, *words = shlex.split(file["rebuild"])
    assert raftq(world, f"{' '.join(words)} --yes", options="").code == 0
    assert (world.stored("raftq-0").document, world.agents) == (NEWEST, world.members)


def test_only_the_user_can_enter_the_new_folder_and_its_files_have_no_credentials(salvage, world):
    salvage(world)
    assert (world.machine / "saved").stat().st_mode & 0o077 == 0
    assert not any(CREDENTIAL in each for each in read_files(world.machine).values())
    assert (world.data("raftq-1") / DATABASE).read_bytes() in world.received, "the fixture would see a credential"


def test_earlier_files_in_the_folder_are_kept(salvage, world):
    earlier = salvage(world)
    world.write_volume("raftq-1", "1:a 1:b 1:other")
    later = salvage(world)
    assert documents(world, earlier) + documents(world, later) == [NEWEST, {"a": 1, "b": 1, "other": 1}]


def test_copy_that_ends_early_wins_over_a_stale_valid_copy(salvage, world):
    for member in ("raftq-0", "raftq-1"):
        lose_last_write(world.data(member))
    world.scale(0)
    report = salvage(world)
    assert documents(world, report) == [NEWEST]
    assert [each["lacks_last_writes"] for each in report["copies"]] == [True, True, False]


def test_archive_whose_writes_a_compacted_log_may_lack_is_saved_as_the_last_file(salvage, raftq, tmp_path):
    world = VolumeWorld(tmp_path / "compacted", plain_statefulset(), ["1:a 2:b 2:c | 2:d"] * 3)
    world.write_volume("raftq-2", "1:a 2:order 3:", "archive/rolled-back")
    report = salvage(world)
    assert documents(world, report)[1:] == [{"a": 1, "order": 1}]
    assert report["files"][0]["lacks_writes"] == {"raftq-2/archive/rolled-back": 0}
    assert "may lack writes of file 2" in raftq(world, SALVAGE).out


def test_copy_whose_wal_file_does_not_fit_is_read_without_it(salvage, raftq, world, snapshot):
    world.scale(0)
    tear_copy(world.data("raftq-1"))
    report = salvage(world, Exit.FAILURE)
    assert (documents(world, report), list(report["unread"])) == ([NEWEST], ["raftq-1"])
    assert [each["name"] for each in report["copies"] if each["lacks_last_writes"]] == ["raftq-1"]
    snapshot(raftq(world, SALVAGE).out)


def test_copy_that_fails_its_checksums_without_the_wal_file_is_not_read(salvage, world):
    world.scale(0)
    tear_copy(world.data("raftq-1"))
    damage_database(world.data("raftq-1"))
    assert [each["name"] for each in salvage(world, Exit.FAILURE)["copies"]] == ["raftq-0", "raftq-2"]


@pytest.mark.parametrize("is_read", [True, False])
def test_file_1_is_promised_to_have_the_early_writes_only_if_all_copies_were_read(raftq, tmp_path, is_read):
    world = VolumeWorld(tmp_path / "forked", plain_statefulset(), ["1:a 1:b", "1:a 2:c", "1:a"])
    world.unmountable = set() if is_read else {"data-raftq-2"}
    assert ("has every write" in " ".join(raftq(world, SALVAGE).out.split())) == is_read


def test_pending_pvc_is_read_after_half_of_the_timeout_if_a_bound_one_finds_no_node(raftq, world):
    async def remember(step):
        times.setdefault(step, world.now)

    times = {}
    world.scale(0)
    world.claims["data-raftq-1"]["status"]["phase"] = "Pending"
    world.unschedulable, world.after = {"raftq-2"}, remember
    report = json.loads(raftq(world, f"{SALVAGE} --json --timeout 80").out)
    assert (documents(world, report), list(report["unread"])) == ([NEWEST], ["raftq-2"])
    assert 30 < times["POST pods/raftq-1"] - times["POST pods/raftq-2"] <= 40


def test_archive_with_newer_writes_is_saved(salvage, world):
    world.write_volume("raftq-2", "1:a 1:b 1:c 1:d", "archive/rolled-back")
    assert [each["copy"] for each in salvage(world)["files"]] == ["raftq-2/archive/rolled-back"]


def test_interrupted_archiving_is_read_as_one_copy(salvage, world):
    world.scale(0)
    data = world.data("raftq-1")
    (data / "archive/half").mkdir(parents=True)
    (data / DATABASE).rename(data / "archive/half" / DATABASE)
    (data / "raftq.archiving").write_text("half")
    report = salvage(world)
    assert documents(world, report) == [NEWEST]
    assert (report["files"][0]["copy"], report["copies"][0]["lacks_last_writes"]) == ("raftq-1/archive/half", False)


def test_recorded_cluster_comes_first_and_then_the_latest(salvage, world):
    world.write_volume("raftq-0", "5:x", "archive/one", cluster="a-earlier")
    world.write_volume("raftq-0", "9:y", "archive/two", cluster="z-later")
    assert [each["cluster"] for each in salvage(world)["files"]] == ["old", "z-later", "a-earlier"]
    world.objects["configmaps"].clear()
    assert [each["cluster"] for each in salvage(world)["files"]] == ["z-later", "a-earlier", "old"]


def test_document_that_is_no_object_is_saved_and_compared(salvage, world):
    write(world.data("raftq-0"), Write(entries=(Entry(3, 1, EntryKind.COMMAND, encode(ReplaceDocument(b"[1]"))),)))
    report = salvage(world)
    assert documents(world, report) == [[1], NEWEST]
    assert [each["keys"] for each in report["files"]] == [None, 3]


def test_names_from_a_volume_cannot_leave_the_folder_or_reach_the_terminal(salvage, world):
    world.write_volume("raftq-0", "1:x", "archive/\x1b[2J", cluster="../other")
    _, file = salvage(world)["files"]
    assert (file["copy"], file["file"].count("/")) == ("raftq-0/archive/\\x1b[2J", 1)


def test_pvc_that_a_scale_down_has_left_is_read(salvage, tmp_path):
    world = VolumeWorld(tmp_path / "five", plain_statefulset(), ["1:a"] * 4 + ["1:a 1:b"])
    world.scale(3)
    report = salvage(world)
    assert report["files"][0]["copy"] == "raftq-4"
    assert report["start_unchanged"].endswith("--replicas=3")


def test_missing_pvc_is_not_created(salvage, world):
    world.scale(0)
    world.lose_volume("raftq-0")
    assert documents(world, salvage(world)) == [NEWEST]
    assert "data-raftq-0" not in world.claims


def test_empty_volumes_save_nothing_and_fail(raftq, world, snapshot):
    world.scale(0)
    for member in world.members:
        world.lose_volume(member)
    world.scale(3)
    write(world.data("raftq-0"))  # an agent that has joined no cluster
    world.crashing = {"raftq-0"}
    outcome = raftq(world, SALVAGE)
    assert outcome.code == Exit.FAILURE
    snapshot(outcome.out)


def test_sidecars_in_a_crash_loop_are_stopped_although_the_statefulset_removes_none(salvage, tmp_path):
    world = VolumeWorld(tmp_path / "sidecars", sidecar_statefulset(), ["1:a"] * 5)
    world.crashing = set(world.members)
    assert len(salvage(world)["copies"]) == 5


def test_exact_quota_is_enough(salvage, world):
    world.quota = 3
    assert salvage(world)["unread"] == {}


@pytest.mark.parametrize("may_list_events", [True, False])
def test_unmountable_pvc_is_reported_and_the_others_are_saved(salvage, world, may_list_events):
    world.unmountable = {"data-raftq-1"}
    world.denied = set() if may_list_events else {"list events"}
    report = salvage(world, Exit.FAILURE)
    assert documents(world, report) == [{"a": 1, "b": 1}]
    assert ("wrong fs type" in report["unread"]["raftq-1"]) == may_list_events
    assert world.pods == {}


def test_pod_on_a_lost_node_is_reported_but_not_deleted_by_force(salvage, world):
    world.lost_pods = {"raftq-1"}
    assert "delete pod raftq-1 --force" in salvage(world, Exit.FAILURE)["unread"]["raftq-1"]
    assert list(world.pods) == ["raftq-1"]


def test_temporary_pod_that_is_evicted_while_others_start_is_replaced(salvage, world):
    async def evict(step):
        if step == "POST pods/raftq-2" and world.steps.count(step) == 1:
            world.pods["raftq-2"]["status"] = {"phase": "Failed"}

    world.after = evict
    assert salvage(world)["unread"] == {}


@pytest.mark.parametrize("broken", ["describe raftq-1", "send raftq-1"])
def test_broken_connection_to_a_volume_is_reported(salvage, world, broken):
    async def reset(step):
        if step == broken:
            raise KubeUnreachable("reset")

    world.after = reset
    report = salvage(world, Exit.FAILURE)
    assert (report["unread"], report["empty"]) == ({"raftq-1": "reset"}, [])


def test_scale_up_while_stopping_ends_the_command(raftq, world):
    async def scale_up(step):
        if step == "POST pods/raftq-0":
            world.scale(3)

    world.after = scale_up
    outcome = raftq(world, SALVAGE)
    world.settle()
    assert (outcome.code, outcome.out, world.agents) == (Exit.FAILURE, "", world.members)
    assert "Argo CD" in outcome.err


def test_scale_up_while_reading_starts_no_agent_until_the_files_are_saved(raftq, world):
    async def scale_up(step):
        if step.startswith("send"):
            world.scale(3)
            assert world.agents == []

    world.before = scale_up
    outcome = raftq(world, f"{SALVAGE} --json")
    assert (outcome.code, json.loads(outcome.out)["start_unchanged"], world.note) == (0, None, None)
    assert "Argo CD" in outcome.err


def test_salvage_after_an_interrupted_rebuild_reads_the_archives_and_lets_no_agent_start(salvage, raftq, world):
    async def reset(step):
        if step == "switch raftq-2":
            raise KubeUnreachable("reset")

    world.before = reset
    assert raftq(world, "rebuild backup.raftq --yes").code == Exit.FAILURE
    report = salvage(world)
    assert (documents(world, report), report["start_unchanged"]) == ([NEWEST], None)
    assert (world.note.phase, world.temporary_pods) == (Phase.ARCHIVING, world.members)
