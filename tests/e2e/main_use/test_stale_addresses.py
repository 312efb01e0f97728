"""Pods get new addresses while DNS caches the old ones, and an agent that has clients is cut off from its peers."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, suppress

import pytest

from raftq_k8s.client import ChangeSet, Client, ClientError
from tests.support import timeouts
from tests.support.cluster.cluster_access import HTTP_PORT
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, NAME, SELECTOR, Release
from tests.support.waiting import eventually

WATCHES = 24
"""So many that the Service routes some of them to each agent."""


def unanswered(release: Release) -> dict[tuple[str, str], str]:
    """Return why an agent cannot ask a member for its status, for each such pair."""
    views = {name: release.json(release.place(pod), "/v1/cluster", 10) for name, pod in release.pods.items()}
    problems = {(name, each["name"]): each["problem"] for name in views for each in views[name]["members"]}
    return {pair: problem for pair, problem in problems.items() if problem}


def test_new_pods_elect_a_leader_and_ask_each_other_without_a_current_dns_answer(
    release: Release, faults: Faults
) -> None:
    """A frozen DNS server stands in for a cache that never expires, so waiting cannot make this test pass."""
    before = {pod.uid for pod in release.pods.values()}
    with faults.control_plane("dns", "freeze"):
        release.kubectl("delete", "pods", "--selector", SELECTOR, "--grace-period=1", "--wait=false")
        eventually(lambda: before.isdisjoint(pod.uid for pod in release.pods.values()), "new pods")
        release.wait_settled()
        eventually(lambda: not unanswered(release), "all agents to get each other's status")
        for name in MEMBERS:  # on a follower, the command is redirected to the name of the leader's pod
            release.kubectl("exec", name, "--", "raftq", "elections")


async def client_of(release: Release, member: str, stack: AsyncExitStack) -> Client:
    """Return a client of the Service NAME, whose open connection the Service has routed to `member`."""
    url = f"https://{release.services[NAME].address}:{HTTP_PORT}"
    while True:
        async with AsyncExitStack() as attempt:
            client = Client(url, token=release.token, ca_pem=release.ca, server_name=release.server_name)
            await attempt.enter_async_context(client)
            if (await client.status()).member == member:
                stack.push_async_exit(attempt.pop_all())
                return client


@pytest.mark.long
@pytest.mark.parametrize("role", ["follower", "leader"])
async def test_watchers_and_a_writer_behind_a_service_leave_an_isolated_agent(
    release: Release, faults: Faults, figures: list[str], role: str
) -> None:
    leader = release.wait_settled().name
    isolated = leader if role == "leader" else next(name for name in MEMBERS if name != leader)
    pairs = [(f"{release.namespace}/{isolated}", f"{release.namespace}/{name}") for name in MEMBERS if name != isolated]
    async with asyncio.timeout(timeouts.RECOVERY_S), AsyncExitStack() as stack:
        client = await client_of(release, isolated, stack)
        session = await stack.enter_async_context(client.session())
        first = (await session.put(role, 0)).revision
        watches = [await stack.enter_async_context(aclosing(client.watch(first - 1))) for _ in range(WATCHES)]
        await asyncio.gather(*map(anext, watches))

        async def write() -> tuple[list[int], float]:
            revisions = []
            while not revisions:
                with suppress(ClientError):
                    revisions.append((await session.put(role, 1)).revision)
            continued_at = time.monotonic()
            return revisions + [(await session.put(role, number)).revision for number in range(2, 21)], continued_at

        async def follow(watch: AsyncIterator[ChangeSet]) -> tuple[list[int], float]:
            seen = [await anext(watch)]
            continued_at = time.monotonic()
            while seen[-1].changes[0].value != 20:
                seen.append(await anext(watch))
            return [each.revision for each in seen], continued_at

        with faults.partitioned(*pairs):
            began = time.monotonic()
            (written, written_at), *followed = await asyncio.gather(write(), *map(follow, watches))
    assert [seen for seen, _ in followed] == [written] * WATCHES
    writer_s, watcher_s = written_at - began, max(at for _, at in followed) - began
    figures.append(f"isolated {role}: writes continued after {writer_s:.1f} s, all watches after {watcher_s:.1f} s")
