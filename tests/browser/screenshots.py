"""Takes the manual's screenshot of the web UI, after a leadership transfer and the deletion of the leader's pod.

    python -m tests.browser.screenshots NAMESPACE

The namespace must contain the quick start's installation, and this machine needs a route to its pods. The picture is
cropped below the members' cards. Compress it with `pngquant --force --ext .png 200 docs/images/page-light.png`.
"""

import argparse
import shutil

from playwright.sync_api import sync_playwright

from tests.support.cluster.cluster_access import open_access
from tests.support.cluster.raftq_release import Release
from tests.support.paths import REPOSITORY

PICTURE = REPOSITORY / "docs/images/page-light.png"
WIDTH = 1040
LED_MS = 18_000
"""Duration of each leadership, so that three of them fill the timeline."""


def take_picture(release: Release) -> None:
    """Change the leader twice while `raftq-0` serves the page, and save the picture."""
    address = release.get("Pod", "raftq-0")["status"]["podIP"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-sandbox"])
        page = browser.new_page(device_scale_factor=2, viewport={"width": WIDTH, "height": 900})
        page.set_default_timeout(120_000)
        page.goto(f"http://{address}:7480/ui")
        page.locator(".range label", has_text="1 min").click()
        for leader in ("raftq-2", "raftq-1"):
            release.kubectl("exec", "raftq-0", "--", "raftq", "transfer", leader)
            page.wait_for_timeout(LED_MS)
        release.kubectl("delete", "pod", "raftq-1", "--wait=false")
        page.wait_for_timeout(LED_MS)
        release.wait_settled()
        page.locator(".card .warning").first.wait_for(state="detached")  # the new pod may not have responded yet
        members = page.locator(".cards").bounding_box()
        assert members is not None
        height = members["y"] + members["height"] + 7
        page.screenshot(path=PICTURE, full_page=True, clip={"x": 0, "y": 0, "width": WIDTH, "height": height})


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("namespace")
    namespace = parser.parse_args().namespace
    with open_access() as access, Release(access, namespace) as installed:
        take_picture(installed)
