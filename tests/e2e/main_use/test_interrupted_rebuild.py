"""`raftq salvage` and `raftq rebuild` lose nothing if they are killed or disturbed, and they name what stops them.

Each test has its own installation. It repeats the command, and must end with every acknowledged write.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release, namespace
from tests.support.cluster.restore_commands import (
    SALVAGE,
    RunningCommand,
    Terminal,
    assert_rebuilt,
    rebuild_command,
    temporary_pods,
    write_more,
)
from tests.support.cluster.small_volumes import SmallVolumes, small_volumes
from tests.support.cluster.volume_copies import unmountable, volume_folder
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

FIRST, SECOND, THIRD = MEMBERS
STOPPING = "stopping the pods"
STARTING = "starting 3 pods"
SALVAGE_STEPS = (STOPPING, f"reading {FIRST}", f"reading {THIRD}")
REBUILD_STEPS = (
    STOPPING,
    f"reading {SECOND}",
    "writing the backup",
    f"archived {SECOND}",
    f"archived {THIRD}",
    f"archived {FIRST}",
    STARTING,
)
"""The progress lines at which a command is killed. Each run gets one step further than the one before."""


@pytest.fixture
def volumes(fault_injector: Faults) -> Iterator[SmallVolumes]:
    with small_volumes(len(MEMBERS)) as volumes:
        yield volumes


@pytest.fixture
def release(access: Access, image: Image, request: pytest.FixtureRequest) -> Iterator[Release]:
    """Install the chart, on small volumes if the test uses the fixture `volumes`."""
    values = request.getfixturevalue("volumes").values if "volumes" in request.fixturenames else ()
    with namespace("interrupted") as name, Release(access, name) as release:
        release.install(image, *values)
        release.wait_settled()
        yield release


@pytest.fixture
def terminal(release: Release, tmp_path: Path) -> Terminal:
    return Terminal(release, tmp_path)


def write_some(release: Release, prefix: str = "key-") -> dict[str, int]:
    """Return the acknowledged writes of a client that has stopped."""
    with AcknowledgedWrites(release, prefix) as writes:
        write_more(writes)
    return writes.acknowledged


def wait_step(release: Release, running: RunningCommand, step: str) -> None:
    """Wait for a line of progress. The line about the stop comes before any change, so also wait for its effect."""
    running.wait_for(step)
    if step == STOPPING:
        eventually(lambda: any(pod.terminating for pod in release.pods.values()) or temporary_pods(release), step)


def assert_doctor_advises(terminal: Terminal, command: str, argument: Path) -> None:
    finding = terminal.diagnose_restore()
    assert finding is not None
    assert f"raftq --namespace {terminal.release.namespace} {command} {terminal.folder / argument}" in finding["advice"]


def assert_nothing_archived(release: Release) -> None:
    assert [member for member in MEMBERS if (volume_folder(release, member) / "archive").exists()] == []


def test_commands_that_are_killed_at_each_step_are_finished_by_repeating_them(
    release: Release, terminal: Terminal, figures: list[str]
) -> None:
    [old] = release.clusters()
    with AcknowledgedWrites(release, "before-") as writes:
        for step in SALVAGE_STEPS:
            with terminal.start(SALVAGE) as running:
                wait_step(release, running, step)
                running.kill()
            assert_doctor_advises(terminal, "salvage", Path("salvaged"))
    [file] = terminal.run(SALVAGE).files
    assert list((terminal.folder / "salvaged").iterdir()) == [terminal.folder / file]

    for step in REBUILD_STEPS:
        with terminal.start(rebuild_command(file)) as running:
            wait_step(release, running, step)
            running.kill()
        assert_doctor_advises(terminal, "rebuild", file)
    with terminal.start(rebuild_command(file)) as running:
        running.wait_for(f"{FIRST} does not lead")
        running.kill()
    release.wait_settled()
    [new] = release.clusters()
    acknowledged = writes.acknowledged | write_some(release, "after-")
    pods = {pod.uid for pod in release.pods.values()}
    assert_doctor_advises(terminal, "rebuild", file)
    terminal.run(rebuild_command(file))

    assert_rebuilt(release, acknowledged, old)
    assert release.clusters() == {new}
    assert {pod.uid for pod in release.pods.values()} == pods
    assert terminal.diagnose_restore() is None
    figures.append(terminal.summarize("killed at each step", acknowledged))


def test_scale_up_starts_no_agent_on_half_restored_volumes(
    release: Release, terminal: Terminal, figures: list[str]
) -> None:
    """A scale-up while the agents stop ends the command. Later, the temporary pods keep the agents from starting."""

    def has_statefulset_reacted() -> bool:
        statefulset = release.get("statefulset", NAME)
        return bool(statefulset["status"]["observedGeneration"] == statefulset["metadata"]["generation"])

    [old] = release.clusters()
    acknowledged = write_some(release)
    with terminal.start(SALVAGE) as running:
        wait_step(release, running, STOPPING)
        release.scale(3)
        refused = running.finish()
    assert refused.code == 1
    assert "Suspend" in refused.problems
    release.wait_settled()
    [file] = terminal.run(SALVAGE).files

    with terminal.start(rebuild_command(file)) as running:
        running.wait_for(f"archived {SECOND}")
        with running.paused():
            release.scale(3)
            eventually(has_statefulset_reacted, "the StatefulSet to try to create its pods", every_s=0.5)
            assert {each["metadata"]["name"] for each in temporary_pods(release)} == set(MEMBERS)
        finished = running.finish()
    assert finished.code == 0
    assert "Suspend" in finished.problems

    assert_rebuilt(release, acknowledged, old)
    figures.append(terminal.summarize("scale-up in the middle", acknowledged))


def test_full_volume_is_salvaged_and_stops_a_rebuild_before_any_change(
    release: Release, volumes: SmallVolumes, terminal: Terminal, figures: list[str]
) -> None:
    [old] = release.clusters()
    acknowledged = write_some(release)
    volumes.fill(release, SECOND)

    [file] = terminal.run(SALVAGE).files
    volumes.fill(release, SECOND)  # a stopping agent can free some space
    problems = terminal.run(rebuild_command(file), code=1).problems

    assert "full" in problems
    assert [member for member in MEMBERS if f"data-{member}" in problems] == [SECOND]
    assert_nothing_archived(release)
    volumes.free(release, SECOND)
    terminal.run(rebuild_command(file))
    assert_rebuilt(release, acknowledged, old)
    figures.append(terminal.summarize("full volume", acknowledged))


@pytest.mark.usefixtures("fault_injector")
def test_pvc_that_cannot_be_mounted_is_named_and_stops_a_rebuild_before_any_change(
    release: Release, terminal: Terminal, figures: list[str]
) -> None:
    """The other two volumes are a quorum, so their file has every acknowledged write."""
    [old] = release.clusters()
    acknowledged = write_some(release)
    volume = volume_folder(release, THIRD)

    with unmountable(release, THIRD):
        salvaged = terminal.run(SALVAGE, "--timeout=30", code=1)
        [file] = salvaged.files
        refused = terminal.run(rebuild_command(file), "--timeout=30", code=1)

    for message in (salvaged.output, refused.problems):
        assert f"data-{THIRD}" in message
        assert str(volume) in message  # from the kubelet's Event
    assert_nothing_archived(release)
    terminal.run(rebuild_command(file))
    assert_rebuilt(release, acknowledged, old)
    figures.append(terminal.summarize("PVC that cannot be mounted", acknowledged))
