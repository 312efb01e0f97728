"""Finds the parts of the web UI's page, and shows it clusters that do not exist."""

import json
import re

import msgspec
import pytest

from raftq_k8s.api.ui import describe_view
from raftq_k8s.controllers.pods.outages import OutageHistory
from raftq_k8s.status.verdict.facts import ClusterView
from tests.support.agents.browser_cluster import page_of
from tests.support.prerequisites import CHROMIUM

playwright = pytest.importorskip("playwright.async_api")
playwright.expect.set_options(timeout=60_000)

MARKS = [CHROMIUM.mark, pytest.mark.asyncio(loop_scope="session"), pytest.mark.xdist_group("browser")]


def expect(locator):
    return playwright.expect(locator)


async def is_live(page):
    await expect(page.locator(".bar [role=status].good")).to_be_visible()


def card(page, agent):
    return page.get_by_role("listitem").filter(has=page.get_by_role("heading", name=agent.name))


async def is_away(page, agent):
    await expect(card(page, agent)).to_have_class(re.compile(r"\baway\b"))
    await expect(card(page, agent).locator(".role")).to_have_text("unreachable")


async def open_data(page):
    await page.locator("details.panel > summary").click()


async def pretend_cluster(page, agent, observed=None, **changes):
    """Open an agent's web UI, and replace the given fields in the cluster state that it receives."""
    view = json.loads((await agent.request("GET", "/v1/cluster")).body)
    for last in changes.get("failovers", [])[-1:]:
        view |= {"leader": last["to"], "term": last["term"]}
    view |= changes
    view |= msgspec.to_builtins(describe_view(msgspec.convert(view, ClusterView), observed or OutageHistory(10.0, ())))
    stream = {"content_type": "text/event-stream", "body": f"event: cluster\ndata: {json.dumps(view)}\n\n"}
    await page.route("**/ui/events*", lambda route: route.fulfill(**stream))
    await page.goto(page_of(agent))


def change(at, old, new, term, reason="transfer"):
    return {"from": old, "to": new, "term": term, "at": at, "reason": reason, "duration_ms": 163}


async def leader_and_follower(cluster):
    leader = await cluster.leader()
    return leader, next(agent for agent in cluster.agents if agent is not leader)
