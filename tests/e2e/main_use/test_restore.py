"""`raftq snapshot restore` is run beside old volumes, or on every volume as etcd wants it: never more than one member
leads, and the others say why they are not ready. The CronJob's manifests work too, and the chart's CronJob outlasts a
stop of the cluster.
"""

import json
import re
import time
from pathlib import Path
from typing import Any

import pytest

from tests.support import timeouts
from tests.support.cluster.backup_manual import Manual, commands_with
from tests.support.cluster.cluster_access import Image, Object
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, Release
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, source_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

FIRST, SECOND, THIRD = MEMBERS


@pytest.fixture
def manual(release: Release, image: Image, tmp_path: Path) -> Manual:
    """With a backup in which `colour` is blue. It is red now."""
    manual = Manual(release.namespace, image, tmp_path)
    write(release, "blue")
    eventually(lambda: set(applied(release)) == {"blue"}, "blue on every member")
    manual.run(commands_with("raftq --namespace raftq snapshot save"))
    write(release, "red")
    return manual


def write(release: Release, value: str) -> None:
    place = release.services[BY_LABEL]
    eventually(lambda: release.put(place, "colour", value, 7.0).status in (200, 201), "a write")


def applied(release: Release) -> list[Any]:
    """The colour as each member has it: a backup holds what its member has applied."""
    path = "/v1/data/colour?consistency=local"
    return [release.read(release.place(pod), path) for pod in release.pods.values()]


def colour(release: Release) -> Any:
    return eventually(lambda: release.read(release.services[BY_LABEL], "/v1/data/colour"), "an answer")


def wait_explained(release: Release) -> list[str]:
    """Wait until each member is ready, or names two clusters as the reason why not. Returns the unready ones. Fails
    if two lead meanwhile."""

    def found() -> dict[str, str] | None:
        places = {name: release.place(pod) for name, pod in release.pods.items()}

        def leading() -> set[str]:
            return {
                name for name, place in places.items() if release.access.ask(place, "GET", "/is-leader").status == 200
            }

        leaders = leading()
        if len(leaders) > 1:  # the leadership may have moved between two answers
            leaders &= leading()
        assert len(leaders) <= 1, leaders
        answers = {name: release.access.ask(place, "GET", "/readyz") for name, place in places.items()}
        reasons = {name: "" if answer.status == 200 else answer.body.decode() for name, answer in answers.items()}
        clusters = {release.json(place, "/v1/status")["cluster"] for place in places.values()} - {None}
        explained = all(not reason or sum(each in reason for each in clusters) > 1 for reason in reasons.values())
        return reasons if explained and len(reasons) == len(MEMBERS) else None

    reasons = eventually(found, "all members to be ready or to name another cluster", every_s=0.2)
    return [name for name, reason in reasons.items() if reason]


@HISTORY.mark
def test_released_and_current_manifests_work_and_the_chart_keeps_their_files(
    release: Release, image: Image, manual: Manual
) -> None:
    for job, source in (("released", source_of(RELEASE)), ("current", REPOSITORY)):
        manifest = (source / "deploy/backup/cronjob.yaml").read_text()
        release.kubectl("apply", "--filename=-", feed=re.sub(r"image: .*", f"image: {image.name}", manifest))
        manual.run_job(job)
        release.kubectl("delete", "cronjob", "raftq-backup")
    manual.schedule_on_volume(release)
    manual.run_job("chart")
    documents = [manual.run(f"raftq snapshot show {file} --document") for file in manual.copy_from_volume()]
    assert documents == ['{"colour":"red"}\n'] * 3


@pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S)
def test_stop_and_slow_restart_fail_no_backup(release: Release, image: Image, tmp_path: Path) -> None:
    def jobs() -> list[Object]:
        return list(json.loads(release.kubectl("get", "jobs", "--output=json"))["items"])

    def two_have_ended() -> bool:
        return sum(bool(job["status"].get("conditions")) for job in jobs()) >= 2

    manual = Manual(release.namespace, image, tmp_path)
    every_minute = "--set=backup.schedule=* * * * *"
    release.kubectl("delete", "jobs", "--all")
    manual.schedule_on_volume(release, every_minute, "--set=replicaCount=0")
    eventually(lambda: not release.pods, "the agents to stop", timeouts.RECOVERY_S)
    time.sleep(65)  # miss a schedule
    assert not jobs()
    assert "patch cronjob" not in manual.run("raftq --namespace raftq doctor --json || true")

    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    sleep = ["python3", "-c", "import time; time.sleep(120)"]
    delay = {"name": "delay", "image": image.name, "command": sleep, "securityContext": restricted}
    try:
        manual.schedule_on_volume(release, every_minute, f"--set-json=extraInitContainers={json.dumps([delay])}")
        eventually(jobs, "the missed job", every_s=1)
        assert release.leading() is None
        eventually(two_have_ended, "the missed job and the next one to end", timeouts.LONG_CLUSTER_TEST_S, every_s=5)
        assert not [each for job in jobs() for each in job["status"].get("conditions", ()) if "Fail" in each["type"]]
        assert sum(job["status"].get("succeeded", 0) for job in jobs()) >= 2
    finally:
        release.upgrade(image)
    release.wait_rolled_out()


def test_backup_restored_beside_an_old_volume_has_at_most_one_leader(release: Release, manual: Manual) -> None:
    """Whether the restored member waits for a person depends on which pod starts first. With an empty volume instead of
    the old one, there is one cluster again."""
    release.stop()
    release.kubectl("delete", "pvc", f"data-{THIRD}")
    manual.restore_volume(FIRST)
    release.scale(len(MEMBERS))
    wait_explained(release)
    release.kubectl("delete", "pvc", f"data-{SECOND}", "--wait=false")
    release.kubectl("delete", "pod", SECOND)
    release.wait_settled()
    assert colour(release) == "blue"


def test_backup_restored_on_every_volume_has_one_leader(release: Release, manual: Manual) -> None:
    """The last test: two members stay unready."""
    release.stop()
    for ordinal, member in enumerate(MEMBERS):
        manual.restore_volume(member, f"--first-ordinal={ordinal}")
    release.scale(len(MEMBERS))
    unready = wait_explained(release)
    leader = release.wait_correctly_labelled()
    assert {leader.name, *unready} == {*MEMBERS}
    release.watch.assert_readers_follow(lambda: leader.name, BY_LABEL)
    assert colour(release) == "blue"
