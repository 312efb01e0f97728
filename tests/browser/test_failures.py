"""Tests that the web UI states no wrong fact while agents are killed, stopped or frozen."""

import asyncio
import re
import signal
import time

import msgspec
import pytest

from raftq_k8s.status.change_reasons import CHANGE_REASONS
from raftq_k8s.status.verdict.facts import ClusterView
from tests.browser.page_parts import MARKS, card, change, expect, is_away, is_live, leader_and_follower, pretend_cluster
from tests.support.agents.browser_cluster import page_of

pytestmark = MARKS


def number(page, agent, name):
    return card(page, agent).locator(".numbers div", has_text=name).locator("dd")


def fact(page, name):
    return page.locator(".fact", has_text=name).locator("strong")


async def record(empty_page, *views):
    """Return the recording after these events. `None` stands for a lost connection."""
    quiet = {"members": [], "failovers": [], "reasons": {}, "traffic": {}, "outages": [], "outages_known_from": 0}
    return await empty_page.evaluate(
        """async (views) => {
          const recording = new (await import(new URL("ui/files/recording.js", location))).Recording();
          for (const view of views) view ? recording.add(view) : recording.interrupt();
          const { leaderships, presence, series, unwatched } = recording;
          return { leaderships, unwatched, presence: presence.get("a"), rtt: series.rtt.get("a") };
        }""",
        [view and quiet | view for view in views],
    )


# --------------------------------------------------------------------------------------------------------- real agents


async def test_failover_is_seen_while_it_happens(cluster, page):
    leader, follower = await leader_and_follower(cluster)
    await page.goto(page_of(follower))
    await expect(page.get_by_role("heading", level=1)).to_contain_text(leader.name)
    await leader.kill()
    await is_away(page, leader)
    next_leader = await cluster.leader()
    await expect(page.get_by_role("heading", level=1)).to_contain_text(next_leader.name)
    await expect(page.get_by_role("row").nth(1)).to_contain_text(f"{leader.name} → {next_leader.name}")
    (other,) = set(cluster.agents) - {leader, next_leader}
    await expect(number(page, other, "entries behind")).to_have_text("0")  # the page has the new leader's report
    assert await number(page, leader, "entries behind").inner_text() == "\N{EN DASH}"


async def test_dead_follower_has_no_round_trip_time(cluster, page):
    leader, follower = await leader_and_follower(cluster)
    await page.goto(page_of(leader))
    legend = page.locator(".lines", has_text="round-trip").locator(".legend span", has_text=follower.name)
    await expect(legend).to_contain_text("ms")
    await follower.kill()
    await is_away(page, follower)
    await expect(number(page, follower, "round trip")).not_to_contain_text("ms")
    await expect(legend).not_to_contain_text("ms")


async def test_frozen_leader_is_unreachable_and_its_own_page_recovers(cluster, window, page):
    leader, follower = await leader_and_follower(cluster)
    async with await window.new_page() as own:
        for tab, agent in (own, leader), (page, follower):
            await tab.goto(page_of(agent))
            await expect(number(tab, follower, "round trip")).to_contain_text("ms")
        term = (await leader.status()).term
        leader.process.send_signal(signal.SIGSTOP)
        try:
            # The connections to the frozen process close a few seconds later, so only the first picture counts.
            seen = await page.wait_for_function(
                """([name, term]) => document.querySelector(".history td.wide")?.textContent > term && [
                  [...document.querySelectorAll(".card")].find((card) => card.firstChild.textContent === name),
                  document.querySelectorAll(".fact")[1],
                  document.querySelectorAll(".fact")[2],
                ].map((part) => part.querySelector(".role, .cause") ?? part.querySelector("strong"))
                 .map((part) => part.textContent)""",
                arg=[leader.name, term],
            )
            assert await seen.json_value() == ["unreachable", "0 failures", CHANGE_REASONS["silent"].text]
            await expect(own).to_have_title("Not connected · raftq")
        finally:
            leader.process.send_signal(signal.SIGCONT)
        await expect(card(own, leader).locator(".role")).to_have_text("follower")
        await is_live(own)
        await expect(own.locator(".notice")).to_have_count(0)


async def test_freeze_of_both_followers_is_an_outage_although_one_of_them_wins(cluster, page):
    leader = await cluster.leader()
    followers = [agent for agent in cluster.agents if agent is not leader]
    await page.goto(page_of(leader))
    await expect(number(page, followers[0], "round trip")).to_contain_text("ms")

    async def has_been_leaderless():
        status = await leader.status()
        return status is not None and status.leaderless_ms >= 2_000

    async def follower_has_won():
        statuses = [await agent.status() for agent in followers]
        return any(status and status.established for status in statuses)

    try:
        for agent in followers:
            agent.process.send_signal(signal.SIGSTOP)
        await cluster.until(has_been_leaderless, "the leader to step down", every_s=0.2)
        stepped_down_at = time.time() - (await leader.status()).leaderless_ms / 1000
        leader.process.send_signal(signal.SIGSTOP)  # so that it cannot win again
        for agent in followers:
            agent.process.send_signal(signal.SIGCONT)
        await cluster.until(follower_has_won, "a follower to win", every_s=0.2)
    finally:
        for agent in cluster.agents:
            agent.process.send_signal(signal.SIGCONT)

    await expect(page.locator(".summary .cause")).to_have_text(CHANGE_REASONS["quorum-lost"].text)
    last = msgspec.json.decode((await followers[0].get("/v1/cluster")).body, type=ClusterView).last_election
    assert (last.from_, last.reason) == (leader.name, "quorum-lost")
    assert last.at - last.duration_ms / 1000 == pytest.approx(stepped_down_at, abs=1)
    shown_s = float((await fact(page, "Last election").inner_text()).removesuffix(" s"))
    assert shown_s == pytest.approx(last.duration_ms / 1000, abs=0.5)
    await page.get_by_text("1 min", exact=True).click()
    gap_s = await page.locator(".band-plot svg").evaluate(
        """(svg) => {
          const [before, after] = [...svg.querySelectorAll("rect.leads")].slice(-2).map((bar) => bar.getBBox());
          return ((after.x - before.x - before.width) / svg.width.baseVal.value) * 60;
        }"""
    )
    assert gap_s == pytest.approx(shown_s, abs=1)


async def test_total_outage_is_not_counted_as_leadership(cluster, page):
    leader, follower = await leader_and_follower(cluster)
    await page.goto(page_of(follower))
    await expect(fact(page, "Raft leader").first).to_have_text(leader.name)
    term = str((await leader.status()).term)
    row = page.locator(".history tbody tr").filter(has=page.locator("td.wide", has_text=re.compile(f"^{term}$")))
    await expect(row).to_contain_text(re.compile(r"\d s"))
    await asyncio.gather(*(agent.kill() for agent in (follower, *cluster.agents)))
    await expect(page).to_have_title("Not connected · raftq")
    await expect(page.get_by_role("heading", level=1)).to_contain_text("Last known")
    before = await row.locator("td").all_inner_texts()
    lasted = before[3].removeprefix("at least ")

    async def shows_what_was_seen_before_the_outage():
        cells = await row.locator("td").all_inner_texts()
        assert cells.pop(3) in (f"at least {lasted}", "unknown")  # unknown after less than a second
        assert cells == before[:3] + before[4:]

    follower.start()
    await expect(fact(page, "Failure tolerance")).to_have_text("no quorum")
    await expect(page.locator("h1.bad .dot.bad")).to_be_visible()
    await shows_what_was_seen_before_the_outage()
    await page.wait_for_event("response", lambda response: response.url.endswith("/ui/workloads"))
    await page.wait_for_event("response", lambda response: "/ui/events" in response.url)
    assert await page.locator(".notice", has_text="singletons").count() == 0
    for agent in set(cluster.agents) - {follower}:
        agent.start()
    await expect(fact(page, "Last election")).to_have_text("unknown")
    await shows_what_was_seen_before_the_outage()


# ------------------------------------------------------------------------------------------------------ invented states


async def test_page_that_is_opened_after_a_total_outage_does_not_know_when_the_leadership_ended(cluster, page):
    failovers = [change(950, "raftq-1", "raftq-0", 2), change(990, None, "raftq-2", 3, reason="first")]
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers)
    await expect(page.locator(".history tbody td:nth-child(4)")).to_have_text(["10 s", "unknown"])
    await expect(page.locator("svg rect.leads").first).to_have_attribute("width", "2")
    await expect(page.locator(".history td.reason").last).to_contain_text("cause unknown")


@pytest.mark.parametrize("old", [None, "raftq-0"])
async def test_election_that_no_agent_has_seen_has_no_exact_time(cluster, page, old):
    failovers = [change(950, "raftq-1", "raftq-0", 2), change(990, old, "raftq-2", 3, "unknown")]
    await pretend_cluster(page, cluster.agents[0], at=1000, failovers=failovers)
    await expect(page.locator(".history td").first).to_contain_text("before")
    await expect(page.locator(".history tbody td:nth-child(4)")).to_have_text(["at least 10 s", "unknown"])
    await expect(fact(page, "Last election")).to_have_text("unknown")


async def test_short_election_is_not_red_and_proves_no_tolerance(cluster, page):
    view = await (await page.request.get(f"{cluster.agents[0].url}/v1/cluster")).json()
    silent = view["members"][0] | {"role": "follower", "problem": "timed out", "pod_ready": None}
    election = {"leader": None, "leaderless_s": 0.015, "label": None, "leader_endpoints": None}
    await pretend_cluster(page, cluster.agents[0], members=[silent], **election)
    await expect(page.locator("h1:not(.bad) .dot.warn")).to_be_visible()
    await expect(fact(page, "Failure tolerance")).to_have_text("unknown")
    await expect(page.locator(".card .role")).to_have_text("unknown")


@pytest.mark.parametrize(
    ("leaderless", "until"),
    [({"leaderless_at_least": False}, 140), ({"leaderless_at_least": True}, 110), ({}, 110)],
    ids=["saw the end", "restarted", "does not say"],
)
async def test_leadership_ends_only_where_somebody_has_seen_it_end(empty_page, leaderless, until):
    leading = {"at": 110, "leader": "a", "term": 2, "failovers": [change(100, "b", "a", 2)]}
    found = await record(empty_page, leading, leading | {"at": 160, "leader": None, "leaderless_s": 20} | leaderless)
    assert [(each["until"], each["isOpenEnded"]) for each in found["leaderships"]] == [(until, until == 110)]


@pytest.mark.parametrize(
    ("later", "is_taken"),
    [
        (change(101, "b", "a", 2, "quorum-lost") | {"duration_ms": 26_000}, True),
        (change(107, None, "a", 2, "first"), False),
        (change(107, "b", "a", 2, "unknown"), False),
    ],
    ids=["another report", "after a restart", "unknown"],
)
async def test_page_takes_the_agents_history_unless_they_have_forgotten_the_election(empty_page, later, is_taken):
    first = change(100, "b", "a", 2, "silent")
    views = [{"at": 110, "leader": "a", "term": 2, "failovers": [each]} for each in (first, later)]
    (found,) = (await record(empty_page, *views))["leaderships"]
    assert found["change"] == (later if is_taken else first)


async def test_nothing_is_drawn_for_the_time_in_which_the_page_had_no_agent(empty_page):
    members = [{"name": "a", "role": "follower", "rtt_ms": 1}]
    first, second, third = ({"at": at, "leader": "b", "members": members} for at in (100, 101, 104))
    found = await record(empty_page, first, second, None, third | {"outages_known_from": 103})
    assert [(each["from"], each["until"]) for each in found["presence"]] == [(100, 101), (104, 104)]
    assert found["rtt"] == [1, 1, None, 1]
    assert found["unwatched"][-1] == {"from": 101, "until": 103}
