"""Fixtures for tests of the web UI: real agents, and a headless Chromium."""

import shutil

import pytest
import pytest_asyncio

from tests.support.agents.browser_cluster import page_of
from tests.support.agents.labelled_cluster import labelled_cluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS, forked_agents, own_ports, repaired

__all__ = ["forked_agents", "own_ports"]

playwright = pytest.importorskip("playwright.async_api")


@pytest_asyncio.fixture(scope="package", loop_scope="session")
async def agents(tmp_path_factory):
    """Start agents with long timeouts, so that the CPU load of a starting browser does not cause an election."""
    async with labelled_cluster(tmp_path_factory.mktemp("agents"), *LONG_TIMEOUTS) as (running, kube):
        for agent in running.agents:
            kube.set_ready(agent.name, True)
        yield running, kube


@pytest_asyncio.fixture(loop_scope="session")
async def cluster(agents, request):
    async with repaired(agents[0], request) as running:
        yield running


@pytest_asyncio.fixture(scope="package", loop_scope="session")
async def window():
    """Open one window for all tests. A new one costs Chromium seconds of CPU time, which is far more than a tab."""
    async with playwright.async_playwright() as running:
        options = ["--no-sandbox", "--disable-gpu", "--disable-software-rasterizer"]  # emulating a GPU is expensive
        browser = await running.chromium.launch(executable_path=shutil.which("chromium"), args=options)
        context = await browser.new_context()
        context.set_default_timeout(60_000)
        await context.new_page()  # the window would close with its last tab
        yield context
        await browser.close()


@pytest_asyncio.fixture(loop_scope="session")
async def page(window):
    """Open a blank page. After the test, check that it logged no errors or warnings other than failed requests."""
    page = await window.new_page()
    errors = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda message: errors.append(message.text) if message.type in ("error", "warning") else None)
    yield page
    devtools = await window.new_cdp_session(page)  # tabs share their local storage
    origin = await page.evaluate("location.origin")
    await devtools.send("Storage.clearDataForOrigin", {"origin": origin, "storageTypes": "local_storage"})
    await page.close()
    assert [error for error in errors if "Failed to load resource" not in error] == []


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def empty_page(window, agents):
    """Open a blank page on an agent's origin. It is shared by the tests that only call a JavaScript function."""
    page = await window.new_page()
    url = page_of(agents[0].agents[0])
    await page.route(url, lambda route: route.fulfill(content_type="text/html", body=""))
    await page.goto(url)
    yield page
    await page.close()
