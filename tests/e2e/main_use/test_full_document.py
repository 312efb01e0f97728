"""With the chart's default values, a document that is full of small keys can be backed up, operated and restored."""

import hashlib
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftq_k8s.state.document import MAX_DOCUMENT_BYTES
from tests.support import timeouts
from tests.support.cluster.backup_manual import Manual, commands_with
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release
from tests.support.cluster.route_history import states
from tests.support.waiting import Unanswered, eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(3 * timeouts.LONG_CLUSTER_TEST_S)]

FULL = 507


def tickets(first: int, count: int) -> dict[str, int]:
    return {f"order/ord-{number:08}": number for number in range(first, first + count)}


def patch(release: Release, keys: dict[str, Any]) -> int:
    """Send a patch until it is stored or refused for lack of space, and return the status."""

    def send() -> int:
        answer = release.ask(release.services[NAME], "PATCH", "/v1/data", keys, 10.0)
        if answer.status not in (200, FULL):
            raise Unanswered(f"{answer.status} {answer.body!r}")
        return answer.status

    return eventually(send, "an answer to a patch")


def fill(release: Release) -> int:
    """Store tickets until not even one more fits, and return their number."""
    sold = 0
    for count in (1000, 30, 1):
        while patch(release, tickets(sold, count)) != FULL:
            sold += count
    return sold


def digest_of_tickets(count: int) -> str:
    document = b"{%s}" % b",".join(b'"order/ord-%08d":%d' % (number, number) for number in range(count))
    assert MAX_DOCUMENT_BYTES - 30 < len(document) <= MAX_DOCUMENT_BYTES
    return hashlib.sha256(document).hexdigest()


def digest(release: Release, member: str) -> str:
    def read() -> bytes | None:
        place = release.place(release.pods[member])
        answer = release.ask(place, "GET", "/v1/data", timeout_s=timeouts.CONDITION_S)
        return answer.body if answer.status == 200 else None

    return hashlib.sha256(eventually(read, f"the document of {member}")).hexdigest()


def ever_restarted(release: Release) -> set[str]:
    """Return the pods in which a container has restarted, including those that have been replaced since."""
    return {pod.name for _, pods in states(release.watch.pods.history) for pod in pods.values() if pod.restarts}


def peak_mib(release: Release) -> int:
    """Return the most memory that any of the running agents has had."""
    lines = [release.kubectl("exec", member, "--", "grep", "VmHWM", "/proc/1/status") for member in MEMBERS]
    return max(int(line.split()[1]) for line in lines) >> 10


def test_full_document_survives_a_backup_a_rollout_a_lost_volume_and_a_restore(
    release: Release, image: Image, tmp_path: Path, figures: list[str]
) -> None:
    @contextmanager
    def step(name: str, *, may_elect: bool = True) -> Iterator[None]:
        before = release.wait_settled()
        began = time.monotonic()
        yield
        after = release.wait_settled()
        took_s = time.monotonic() - began
        figures.append(f"{name}: {took_s:.0f} s, {after.term - before.term} new terms, peak {peak_mib(release)} MiB")
        assert ever_restarted(release) == set()
        assert may_elect or after == before

    manual = Manual(release.namespace, image, tmp_path)
    with step("filling the document"):
        sold = fill(release)
    expected = digest_of_tickets(sold)

    with step("backup", may_elect=False):
        backup = manual.back_up_to_volume(release)
    assert "failed" not in release.get("job", "first-backup")["status"]
    figures.append(f"backup of {sold:,} keys: {backup.stat().st_size >> 20} MiB")

    with step("rollout"):
        release.restart()
    with step("replacing a volume"):
        release.lose_volume(MEMBERS[1])
    assert {digest(release, member) for member in MEMBERS} == {expected}

    assert patch(release, dict.fromkeys(tickets(0, 1), 9)) == 200
    assert digest(release, MEMBERS[0]) != expected
    with step("restore", may_elect=False):
        manual.run(commands_with("--namespace raftq data restore backup.raftq"))
    assert {digest(release, member) for member in MEMBERS} == {expected}

    with step("deleting keys"):
        assert patch(release, tickets(sold, 1)) == FULL
        assert patch(release, dict.fromkeys(tickets(0, 1000))) == 200
        assert patch(release, tickets(sold, 1)) == 200
