"""The worker of docs/keep-state.md in every pod, with the chart's default drain time."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.proxied_examples import example_values
from tests.support.cluster.raftq_release import Release
from tests.support.guide_queue import UNCLAIMED_UNTIL, count_repeats, queue_source
from tests.support.ticket_sales import EXAMPLE
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

TRANSFERS = 20
JOBS = 1000

_BEFORE_THE_GUIDE = """
from pathlib import Path
from uuid import uuid4
from aiohttp import web
from raftq_k8s.client import Client, State

token = Path("/etc/raftq-client/token")
raftq = Client("http://localhost:7480", token=token)
state = State(raftq)
"""
_AFTER_THE_GUIDE = """
any_pod_of_the_guide = any_pod

async def perform(payload):
    global any_pod
    any_pod = state if payload["is_control"] else any_pod_of_the_guide
    await raftq.put(f"performed/{uuid4()}", payload["job"])
    await asyncio.sleep(1)

async def lifespan(app):
    async with raftq:
        stopping = asyncio.Event()
        task = asyncio.create_task(work(perform, stopping))
        yield
        stopping.set()
        await task

async def get_ready(request):
    return web.Response(status=200 if token.exists() else 503)

app = web.Application()
app.router.add_get("/ready", get_ready)
app.cleanup_ctx.append(lifespan)
web.run_app(app, port=8080, shutdown_timeout=2)
"""


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str) -> Iterator[Release]:
    """The worker takes the place of the ticket seller, whose values mount the token."""
    program = _BEFORE_THE_GUIDE + queue_source() + _AFTER_THE_GUIDE
    with Release(access, own_namespace) as release:
        release.kubectl("create", "configmap", "tickets", f"--from-literal=server.py={program}")
        release.install(image, *example_values(EXAMPLE, image))
        yield release


def write(release: Release, method: str, document: dict[str, Any]) -> None:
    leader = release.place(release.pods[release.wait_settled().name])
    assert release.ask(leader, method, "/v1/data", document, timeouts.CONDITION_S).status == 200


def listed(release: Release, prefix: str) -> dict[str, Any]:
    leader = release.place(release.pods[release.wait_settled().name])
    listing = release.read(leader, f"/v1/data?prefix={prefix}", timeouts.CONDITION_S)
    return {key: found["value"] for key, found in listing["keys"].items()}


def wait_for_next_job(release: Release) -> None:
    before = len(listed(release, "performed/"))
    eventually(lambda: len(listed(release, "performed/")) > before, "a job to begin")


@pytest.mark.parametrize("is_control", [False, True], ids=["guide", "control"])
def test_only_the_worker_of_the_guide_repeats_no_job_in_transfers_and_a_rollout(
    release: Release, is_control: bool, figures: list[str]
) -> None:
    payloads = {f"pending/{job}": {"job": job, "is_control": is_control} for job in range(JOBS)}
    write(release, "PUT", {key: {"payload": each, "until": UNCLAIMED_UNTIL} for key, each in payloads.items()})
    for _ in range(TRANSFERS):
        leader = release.wait_settled().name
        wait_for_next_job(release)
        release.wait_transferred(next(name for name in release.members if name != leader))
    wait_for_next_job(release)
    release.restart()

    last = max(listed(release, "performed/").values())
    write(release, "PATCH", {f"pending/{job}": None for job in range(last + 1, JOBS)})

    def is_drained() -> bool:
        return all(key.startswith("performed/") for key in listed(release, ""))

    eventually(is_drained, "the unfinished claims to expire", 60 + timeouts.RECOVERY_S, every_s=1)
    performed = list(listed(release, "performed/").values())
    repeats = count_repeats(performed)
    figures.append(f"{'control' if is_control else 'worker of the guide'}: {last + 1} jobs, {repeats} repeats")
    assert set(performed) >= set(range(last + 1))
    assert (repeats > 0) == is_control
