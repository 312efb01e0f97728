"""Takes the screenshots of the web UI for the README, after a leadership transfer and a crash of the leader.

    python -m tests.browser.screenshots

This writes `page-light.png` and `page-dark.png` to docs/images, cropped below the members' cards. They show real agents
with a fake Kubernetes API. Compress them afterwards with `pngquant --force --ext .png 200 docs/images/page-*.png`.
"""

import asyncio
import contextlib
import json
import secrets
import shutil
import tempfile
from pathlib import Path

from playwright.async_api import Page, async_playwright

from raftq_k8s.cli.demo.local_cluster import LocalCluster
from raftq_k8s.client.http import NoResponse, RequestNotSent
from tests.support.agents.browser_cluster import page_of
from tests.support.agents.labelled_cluster import create_pods
from tests.support.agents.local_workload import LocalWorkload
from tests.support.kube.fake_kube_api import FakeKubeApi

FOLDER = Path("docs/images")
THEMES = ("light", "dark")
WIDTH = 1040
NAMESPACE = "shop"
PROGRAM_PODS = ("jobs-7d9c5b6f4-x2x7k", "jobs-7d9c5b6f4-kq9zd")
SERVICE_PODS = ("orders-6b8f9d7c5-p4wzt", "orders-6b8f9d7c5-9hj2m")
LED_S = 20.0
"""Duration of each leadership. The screenshots are taken this long after the crashed member has returned."""
AWAY_S = 8.0
REDRAWN_S = 2.0
"""Time to wait until the page has been redrawn in another theme."""


async def write(cluster: LocalCluster) -> None:
    number = 0
    while True:
        for agent in cluster.agents:
            with contextlib.suppress(NoResponse, RequestNotSent):
                body = json.dumps({"state": "paid", "by": agent.name}).encode()
                await agent.request("PUT", f"/v1/data/orders%2F{number % 24}", body)
            number += 1
            await asyncio.sleep(0.1)


async def take_part(cluster: LocalCluster, pod: str) -> None:
    """Act as a candidate for the singleton `jobs`, as `raftq run` would in the given pod."""
    candidate = {"key": secrets.token_hex(), "namespace": NAMESPACE}
    token = None
    while True:
        action, more = ("renew", {"token": token}) if token else ("join", {"pod": pod, "hold_ms": 1000})
        with contextlib.suppress(NoResponse, RequestNotSent):
            leader = await cluster.leader()
            response = await leader.request(
                "POST", f"/v1/elections/jobs/{action}", json.dumps(candidate | more).encode()
            )
            token = token or json.loads(response.body).get("token")
        await asyncio.sleep(0.5)


async def change_leaders(cluster: LocalCluster) -> None:
    """Transfer the leadership, and then kill the new leader. The first agent serves the page, so it is never killed."""
    await asyncio.sleep(LED_S)
    leader = await cluster.leader()
    successor = next(agent for agent in cluster.agents[1:] if agent is not leader)
    await leader.request("POST", "/v1/transfer", json.dumps({"to": successor.name}).encode())
    await asyncio.sleep(LED_S)
    await successor.kill()
    await asyncio.sleep(AWAY_S)
    successor.start()
    await cluster.all_ready()
    await asyncio.sleep(LED_S)


async def take_pictures(page: Page) -> None:
    for theme in THEMES:
        await page.emulate_media(color_scheme=theme)
        await asyncio.sleep(REDRAWN_S)
        await page.locator(".warning").first.wait_for(state="hidden")  # such as a warning about a slow disk
        members = await page.locator(".cards").bounding_box()
        assert members is not None
        height = members["y"] + members["height"] + 7
        clip = {"x": 0, "y": 0, "width": WIDTH, "height": height}
        await page.screenshot(path=FOLDER / f"page-{theme}.png", full_page=True, clip=clip)


async def main() -> None:
    async with async_playwright() as playwright, contextlib.AsyncExitStack() as stack:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        page = await browser.new_page(device_scale_factor=2, viewport={"width": WIDTH, "height": 900})
        page.set_default_timeout(120_000)
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        kube = await stack.enter_async_context(FakeKubeApi(workloads=NAMESPACE))
        cluster = LocalCluster(folder, arguments=("--profile", "steady", "--leader-services", NAMESPACE))
        create_pods(kube, cluster)
        for agent in cluster.agents:
            kube.set_ready(agent.name, True)
        await stack.enter_async_context(cluster)
        await LocalWorkload(kube, SERVICE_PODS).start()
        await cluster.all_ready()
        await page.goto(page_of(cluster.agents[0]))
        clients = [asyncio.create_task(write(cluster))]
        clients += [asyncio.create_task(take_part(cluster, pod)) for pod in PROGRAM_PODS]
        await change_leaders(cluster)
        await take_pictures(page)
        for client in clients:
            client.cancel()


if __name__ == "__main__":
    asyncio.run(main())
