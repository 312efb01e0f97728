"""Tests of how the web UI reaches its agent: restarts, proxies, many tabs and API tokens."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from aiohttp import ClientSession, web

from raftq_k8s.client import Client
from raftq_k8s.release import VERSION
from tests.browser.page_parts import MARKS, expect, is_live, open_data
from tests.support.agents.browser_cluster import page_of
from tests.support.agents.labelled_cluster import labelled_cluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.api.remote_agent import TOKEN, remote_agent

axe = pytest.importorskip("axe_playwright_python.async_playwright")

pytestmark = MARKS


async def test_page_connects_again_after_its_agent_restarted(cluster, page):
    agent = cluster.agents[0]
    await page.goto(page_of(agent))
    await is_live(page)
    await agent.kill()
    await expect(page.locator(".notice.bad").get_by_role("alert")).to_be_visible()
    await expect(page).to_have_title("Not connected · raftq")
    agent.start()
    await is_live(page)
    await expect(page).not_to_have_title("Not connected · raftq")
    await expect(page.get_by_role("alert")).to_have_count(0)


async def test_more_tabs_than_a_browser_has_connections_are_all_live(cluster, window, page):
    """A headless browser counts all tabs as visible, like windows side by side."""
    async with AsyncExitStack() as stack:
        for tab in [*[await stack.enter_async_context(await window.new_page()) for _ in range(6)], page]:
            await tab.goto(page_of(cluster.agents[0]))
            await is_live(tab)
        assert await page.evaluate("async () => (await fetch('v1/data')).status") == 200


async def test_address_with_a_trailing_slash_opens_the_page(cluster, page):
    await page.goto(page_of(cluster.agents[0]) + "/")
    await is_live(page)


@pytest.mark.long
async def test_page_is_live_behind_a_buffering_proxy(cluster, page):
    agent = cluster.agents[0]

    async def forward(request):
        url = f"http://127.0.0.1:{agent.http_port}{request.raw_path}"
        async with ClientSession() as http, http.get(url) as response:
            body = await response.read()  # buffers the whole body, so an endless stream is never forwarded
            return web.Response(body=body, headers={"Content-Type": response.headers["Content-Type"]})

    runner = web.ServerRunner(web.Server(forward), shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    await page.goto(f"http://127.0.0.1:{runner.addresses[0][1]}/ui")
    await is_live(page)
    await runner.cleanup()


async def enter_token(page, token):
    await expect(page.get_by_label("API token")).to_be_focused()
    await page.keyboard.insert_text(token)
    await page.keyboard.press("Enter")


async def enter_wrong_tokens(page):
    """Check that the form begins without an error, and that it shows each refusal."""
    field, alert = page.get_by_label("API token"), page.locator("form").get_by_role("alert")
    await expect(field).to_be_focused()
    await expect(alert).to_have_count(0)
    await expect(page.get_by_text("Bearer")).to_have_count(0)
    for unsendable in "\u201cwrong\u201d", "x" * 9000, "  ":
        await enter_token(page, unsendable)
        assert await field.input_value() == unsendable  # the form was not submitted
        await field.clear()
    await enter_token(page, "wrong")
    await expect(alert).to_be_visible()
    await expect(field).to_have_attribute("aria-invalid", "true")
    await expect(alert).not_to_have_css("color", await field.evaluate("field => getComputedStyle(field).color"))
    first = await alert.inner_text()
    await enter_token(page, "wrong")
    await expect(alert).not_to_have_text(first)
    await expect(alert).to_be_visible()
    assert (await axe.Axe().run(page, context="form.token")).violations_count == 0


@asynccontextmanager
async def cluster_with_tokens(folder, tokens, *arguments):
    (folder / "token").write_text(tokens)
    arguments = ("--token-file", str(folder / "token"), *LONG_TIMEOUTS, *arguments)
    async with labelled_cluster(folder, *arguments) as (cluster, _):
        await asyncio.gather(*(cluster.until(agent.ready, "an agent") for agent in cluster.agents))
        yield cluster


def replace_tokens(folder, tokens):
    (folder / "next").write_text(tokens)
    (folder / "next").replace(folder / "token")


async def shows_all_members(page):
    await expect(page.locator(".card .about dd", has_text=VERSION)).to_have_count(3)
    await is_live(page)


async def test_read_token_shows_all_members_and_the_data(page, tmp_path):
    (tmp_path / "read-token").write_text("only looking")
    async with cluster_with_tokens(tmp_path, "open sesame", "--auth-reads", "on") as cluster:
        agent = cluster.agents[0]
        await Client(agent.url, token="open sesame", timeout_s=60.0).put("colour", "blue")
        await page.goto(page_of(agent))
        await enter_token(page, "only looking")
        await shows_all_members(page)
        await expect(page.get_by_role("heading", level=1)).to_be_focused()
        await open_data(page)
        await expect(page.locator(".keys .key")).to_have_text("colour")


async def test_only_the_data_panel_asks_for_the_token_by_default(page, tmp_path):
    async with cluster_with_tokens(tmp_path, "open sesame") as cluster:
        agent = cluster.agents[0]
        await Client(agent.url, token="open sesame", timeout_s=60.0).put("colour", "blue")
        await page.goto(page_of(agent))
        await shows_all_members(page)
        await expect(page.get_by_label("API token")).to_have_count(0)
        await open_data(page)
        await enter_wrong_tokens(page)
        await enter_token(page, "open sesame")
        await expect(page.locator(".keys .key")).to_have_text("colour")
        await expect(page.locator("#prefix")).to_be_focused()

        replace_tokens(tmp_path, "rotated")

        async def is_rotated():
            return (await agent.request("GET", "/v1/data", headers={"Authorization": "Bearer rotated"})).status == 200

        await cluster.until(is_rotated, "the new token")
        await page.get_by_role("button", name="Refresh").click()
        await expect(page.locator("form").get_by_role("alert")).to_be_visible()
        await is_live(page)
        await enter_token(page, "rotated")
        await expect(page.locator(".keys .key")).to_have_text("colour")


async def test_page_keeps_the_token_to_itself_if_the_agent_would_refuse_it_in_plain_text(page, tmp_path):
    async with remote_agent(tmp_path) as agent:
        await page.goto(f"{agent.url}/ui")
        await open_data(page)
        await enter_token(page, TOKEN)
        await expect(page.get_by_text("connect with https://").first).to_be_visible()
        assert not agent.has_seen_plain_token


async def test_each_page_uses_its_own_token_and_asks_again_after_a_rotation(window, page, tmp_path):
    async with (
        cluster_with_tokens(tmp_path, "new\nold", "--auth-reads", "on") as cluster,
        await window.new_page() as other,
    ):
        await other.goto(page_of(cluster.agents[0]))
        await enter_token(other, "new")
        await shows_all_members(other)
        await page.goto(page_of(cluster.agents[0]))  # the page with the old token connects last
        await enter_wrong_tokens(page)
        await enter_token(page, "old")
        await shows_all_members(page)

        replace_tokens(tmp_path, "new")
        await expect(page.locator("form").get_by_role("alert")).to_be_visible()
        await expect(page.locator(".card")).to_have_count(0)
        await shows_all_members(other)
        await expect(other.locator(".card", has_text="403")).to_have_count(0)
        await expect(other.get_by_label("API token")).to_have_count(0)
        await enter_token(page, "new")
        await shows_all_members(page)


async def test_page_does_not_ask_for_a_token_that_would_not_help(cluster, page):
    rejection = {"type": "urn:raftq:problem:forbidden", "detail": "wrong host"}
    await page.route("**/ui/events*", lambda route: route.fulfill(status=403, json=rejection))
    await page.goto(page_of(cluster.agents[0]))
    await expect(page.get_by_role("alert")).to_contain_text("wrong host")
    await expect(page.locator("#token")).to_have_count(0)


@pytest.mark.long
async def test_page_does_without_storage_where_the_browser_blocks_it(cluster, page):
    await page.add_init_script(
        """for (const name of ["localStorage", "sessionStorage"])
             Object.defineProperty(window, name, { get() { throw new DOMException("blocked", "SecurityError"); } });"""
    )
    await page.goto(page_of(cluster.agents[0]))
    await is_live(page)
    await page.locator(".bar button").click()
    await expect(page.locator("html")).to_have_attribute("data-theme", "dark")
