"""Both commands are interrupted before and after each write to Kubernetes and each operation on a volume.

A copy of the world at such a point is what SIGKILL leaves behind, because no clean-up runs in the copy. The agents are
sidecars, so the volumes also have the application's files.
"""

import asyncio
import json
import os
import re
import signal
from collections import Counter
from itertools import count
from unittest import mock

import pytest

from raftq_k8s.agent.startup_tasks import read_join_restriction, read_recovery_record
from raftq_k8s.cli.common.output import Exit
from raftq_k8s.cli.rebuild.note import Phase
from raftq_k8s.kube.errors import KubeUnreachable
from tests.support.cli.backup_files import document
from tests.support.cli.volume_copies import DATABASE, WATERMARK, read_files
from tests.support.cli.volume_world import BACKUP, VolumeWorld, sidecar_statefulset

pytestmark = pytest.mark.slow

SALVAGE = "salvage saved --yes"
REBUILD = "rebuild backup.raftq --yes"
SAVED = r"rebuild saved/(\S+)"


@pytest.fixture
def world(tmp_path):
    world = VolumeWorld(tmp_path / "world", sidecar_statefulset(), ["1:a 1:b", "1:a 1:b 1:c", "1:a"])
    for member in world.members:
        (world.data(member).parent / "shelf").write_text(f"the application's file on {member}")
        (world.data(member).parent / "shelf").chmod(0o600)
    return world


def application_files(world):
    """Return the contents, the mode and the time of everything beside the agents' folders."""
    found = {}
    for member in world.members:
        for each in set(world.data(member).parent.iterdir()) - {world.data(member)}:
            found[member, each.name] = each.read_bytes(), each.stat().st_mode, each.stat().st_mtime_ns
    return found


def check_nothing_is_lost(world, original):
    """Each file must still be on its volume, where it may have moved to an archive."""
    assert application_files(world) == application_files(original)
    for member in world.members:
        now = read_files(world.data(member))
        for name, content in read_files(original.data(member)).items():
            places = [path for path in now if path == name or (path.startswith("archive/") and path.endswith(name))]
            assert content in map(now.get, places), f"{member} has lost {name}"


def startable_clusters(world):
    """Return the cluster of each volume on which an agent could start. An agent first completes any archiving."""
    usable = [
        member
        for member in world.members
        if not (world.data(member) / "raftq.archiving").exists()
        and all((world.data(member) / name).exists() for name in (DATABASE, WATERMARK))
    ]
    return Counter(world.stored(member).cluster for member in usable)


def check_one_cluster_at_most(world):
    clusters = startable_clusters(world)
    assert len(clusters) <= 1, "an old and a new cluster could both start"
    if 0 < clusters["old"] < len(world.members) or not clusters:
        assert world.temporary_pods == world.members, "an agent could start on half-restored volumes"
        assert world.note.phase is Phase.ARCHIVING


def check_rebuilt(world, expected):
    first, *others = world.members
    stored = world.stored(first)
    assert (stored.document, stored.voters) == (expected, {first})
    assert world.leaders() == {stored.cluster: first}
    assert read_recovery_record(world.data(first)).cluster == stored.cluster
    assert read_recovery_record(world.data(first)).recovered_from == "old"
    assert {(world.stored(each), read_join_restriction(world.data(each))) for each in others} == {
        (None, stored.cluster)
    }
    assert (world.agents, world.temporary_pods, world.note) == (world.members, [], None)
    assert not [each for each in world.files() if "/rebuild/" in each or "archiving" in each]


def check_salvaged(world, printed, printed_earlier):
    """The folder must have the file of each result and nothing else. An earlier result may lack an unread volume."""
    [name] = re.findall(SAVED, printed)
    assert json.loads(document(world.machine / "saved" / name)) == {"a": 1, "b": 1, "c": 1}
    incomplete = re.findall(SAVED, printed_earlier) if "NOT READ" in printed_earlier else ()
    assert {each.name for each in (world.machine / "saved").iterdir()} == {name, *incomplete}
    assert (world.replicas, world.pods) == (0, {})
    assert (world.note.phase, world.note.replicas) == (Phase.SALVAGED, 3)


def killed_copies(raftq, world, command, capsys, *, at_renames=False):
    """Run `command`, and return a copy of the world for each different state in which it could be killed.

    Each copy comes with the step, and with what the command had printed as its result. With `at_renames`, the
    operations on the volumes are also killed, before each file that they move.
    """
    copies, printed, folders = {}, [], count()

    def keep(moment):
        printed.append(capsys.readouterr().out)
        state = json.dumps(world.objects), repr(world.files()), tuple(sorted(world.machine.rglob("*"))), any(printed)
        if state not in copies:
            copies[state] = moment, world.clone(world.root.with_name(f"killed-{next(folders)}")), "".join(printed)

    async def before(step):
        keep(f"before {step}")

    async def after(step):
        keep(f"after {step}")

    def replace(source, destination, real=os.replace):
        if at_renames and "volumes" in source.parts:
            keep(f"before moving {source.relative_to(world.root)}")
        real(source, destination)

    world.before, world.after = before, after
    with mock.patch("os.replace", replace):
        assert raftq(world, command).code == 0
    return list(copies.values())


def repeat_rebuild(raftq, world, original, printed):
    """Check an interrupted rebuild, let clients write if they can, repeat the command, and check the result."""
    check_nothing_is_lost(world, original)
    check_one_cluster_at_most(world)
    world.settle()
    expected = dict(BACKUP)
    for cluster in world.leaders().keys() - {"old"}:
        world.write(cluster, "later")
        expected["later"] = 1
    if world.note is not None or not printed:  # otherwise, the command has told the user that it has finished
        outcome = raftq(world, REBUILD)
        assert outcome.code == 0, outcome.err
    check_rebuilt(world, expected)
    check_nothing_is_lost(world, original)
    return "later" in expected


def repeat_salvage(raftq, world, original, printed):
    assert world.files() == original.files()
    for file in world.machine.glob("saved/*.raftq"):
        assert document(file)
    outcome = raftq(world, SALVAGE)
    assert outcome.code == 0, outcome.err
    check_salvaged(world, outcome.out, printed)
    assert (world.files(), application_files(world)) == (original.files(), application_files(original))


def for_each(copies, repeat):
    results = []
    for moment, copy, printed in copies:
        try:
            results.append(repeat(copy, printed))
        except AssertionError as error:
            error.add_note(f"interrupted {moment}")
            raise
    return results


def test_salvage_that_is_killed_at_any_step_is_finished_by_repeating_it(raftq, world, tmp_path, capsys):
    original = world.clone(tmp_path / "original")
    copies = killed_copies(raftq, world, SALVAGE, capsys)
    assert {"PATCH", "POST", "DELETE", "describe", "send"} == {each.split()[0] for each in world.steps}
    for_each(copies, lambda copy, printed: repeat_salvage(raftq, copy, original, printed))


@pytest.mark.parametrize("at_renames", [False, pytest.param(True, marks=pytest.mark.long)])
def test_rebuild_that_is_killed_at_any_step_is_finished_by_repeating_it(raftq, world, tmp_path, capsys, at_renames):
    original = world.clone(tmp_path / "original")
    copies = killed_copies(raftq, world, REBUILD, capsys, at_renames=at_renames)
    assert {copy.note and copy.note.phase for _, copy, _ in copies} == {None, *Phase} - {Phase.SALVAGED}
    assert any("moving" in moment for moment, _, _ in copies) == at_renames
    have_written = for_each(copies, lambda copy, printed: repeat_rebuild(raftq, copy, original, printed))
    assert any(have_written)


@pytest.mark.long
def test_rebuild_that_is_killed_twice_is_finished_by_repeating_it(raftq, world, tmp_path, capsys):
    original = world.clone(tmp_path / "original")
    for number, (_, once, _) in enumerate(killed_copies(raftq, world, REBUILD, capsys)):
        if once.note is not None and once.note.phase is not Phase.STOPPED:
            twice = killed_copies(raftq, once.clone(tmp_path / f"twice-{number}" / "world"), REBUILD, capsys)
            for_each(twice, lambda copy, printed: repeat_rebuild(raftq, copy, original, printed))


@pytest.mark.long
def test_scale_up_after_any_kill_starts_no_agent_on_half_restored_volumes(raftq, world, tmp_path, capsys):
    def scale_up_and_repeat(copy, printed):
        copy.scale(3)
        assert not copy.agents or startable_clusters(copy) == {"old": 3} or "old" not in startable_clusters(copy)
        repeat_rebuild(raftq, copy, original, printed)

    original = world.clone(tmp_path / "original")
    for_each(killed_copies(raftq, world, REBUILD, capsys), scale_up_and_repeat)


# --------------------------------------------------------------------------------------- interruptions with a clean-up


async def press_ctrl_c():
    asyncio.get_running_loop().call_soon(signal.raise_signal, signal.SIGINT)
    await asyncio.sleep(0)


async def press_ctrl_c_while_busy():
    signal.raise_signal(signal.SIGINT)


async def lose_connection():
    raise KubeUnreachable("the connection was reset")


def interrupt(raftq, world, command, fault, moment, is_due):
    """Run `command`, with `fault` at the first step for which `is_due` holds. `moment` is `before` or `after`."""
    faults = [fault]

    async def hook(step):
        if faults and is_due(step):
            await faults.pop()()

    setattr(world, moment, hook)
    outcome = raftq(world, command)
    assert not faults
    return outcome


@pytest.mark.parametrize("fault", [press_ctrl_c, press_ctrl_c_while_busy])
@pytest.mark.parametrize("command", [SALVAGE, REBUILD])
def test_ctrl_c_before_any_change_removes_the_temporary_pods_and_says_how_to_start(raftq, world, command, fault):
    files = world.files()
    outcome = interrupt(raftq, world, command, fault, "after", "send store-1".__eq__)
    assert outcome.code == Exit.INTERRUPTED
    assert "kubectl --namespace shop scale statefulset store --replicas=3" in outcome.err
    assert (world.pods, world.files()) == ({}, files)
    assert not list(world.machine.glob("saved/*"))


def test_ctrl_c_while_archiving_keeps_the_agents_from_starting(raftq, world, tmp_path):
    original = world.clone(tmp_path / "original")
    outcome = interrupt(raftq, world, REBUILD, press_ctrl_c, "after", "switch store-1".__eq__)
    assert outcome.code == Exit.INTERRUPTED
    assert "--replicas" not in outcome.err
    world.scale(3)
    assert world.agents == []
    repeat_rebuild(raftq, world, original, outcome.out)


@pytest.mark.parametrize("member", ["store-1", "store-2", "store-0"])
def test_repeat_names_salvage_if_the_newest_volume_is_archived_already(raftq, world, member):
    interrupt(raftq, world, REBUILD, press_ctrl_c, "after", f"switch {member}".__eq__)
    outcome = raftq(world, REBUILD)
    assert outcome.code == 0
    assert "raftq salvage" in outcome.out


def test_ctrl_c_during_the_last_wait_says_how_to_finish(raftq, world):
    async def interrupt_wait(pod):
        if world.note is not None:
            await press_ctrl_c()

    world.before_asking = interrupt_wait
    outcome = raftq(world, REBUILD)
    assert (outcome.code, world.note.phase) == (Exit.INTERRUPTED, Phase.STARTED)
    assert "repeat the command" in outcome.err


@pytest.mark.parametrize("moment", ["before", "after"])
def test_rebuild_reports_success_if_only_the_removal_of_its_note_fails(raftq, world, moment):
    """After an error, the user would repeat the command, and so archive what clients have written by then."""
    outcome = interrupt(raftq, world, REBUILD, lose_connection, moment, lambda _: world.leaders().keys() - {"old"})
    assert outcome.code == 0
    assert world.stored("store-0").cluster in outcome.out
    assert "raftq.io/restore-" in outcome.err


@pytest.mark.long
@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("fault", [press_ctrl_c, press_ctrl_c_while_busy, lose_connection])
@pytest.mark.parametrize(("command", "repeat"), [(SALVAGE, repeat_salvage), (REBUILD, repeat_rebuild)])
def test_command_that_ends_at_any_step_is_finished_by_repeating_it(
    raftq, world, tmp_path, command, repeat, fault, moment
):
    def interrupted_copies():
        for number, step in enumerate(whole.steps):
            copy = world.clone(tmp_path / f"interrupted-{number}")
            calls = iter(range(number, -1, -1))
            outcome = interrupt(raftq, copy, command, fault, moment, lambda _, calls=calls: next(calls) == 0)
            yield f"{moment} step {number}, {step}", copy, outcome.out

    whole = world.clone(tmp_path / "whole")
    assert raftq(whole, command).code == 0
    for_each(interrupted_copies(), lambda copy, printed: repeat(raftq, copy, world, printed))
