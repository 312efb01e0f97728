"""`helm upgrade` of a release whose clients use the node proxies."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import CHART, Access, Image, helm
from tests.support.cluster.raftq_release import BY_LABEL, LOCAL, NAME, Release, namespace
from tests.support.cluster.untuned_client import UntunedClient
from tests.support.cluster.web_example import PORT, WebExample
from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import RELEASE, source_of

NEW, NEW_BY_LABEL = f"new {LOCAL}:{PORT}", f"new {BY_LABEL}:{PORT}"
WAIT = ("--wait", f"--timeout={timeouts.INSTALL_S:g}s")

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S),
    pytest.mark.needs_image.with_args(images.released, RELEASE),
]


@pytest.fixture
def release(access: Access, extra_image: Image) -> Iterator[Release]:
    """Install the latest release with node proxies."""
    with namespace(f"from-{RELEASE}") as name, Release(access, name) as release:
        chart = source_of(RELEASE) / CHART.relative_to(REPOSITORY)
        WebExample(release, extra_image, "--set=nodeProxy.enabled=true", chart=chart).wait_routed_to_leader_only()
        yield release


@pytest.mark.parametrize("upgrade", ["values", "reused values", "released image"])
def test_upgrade_fails_no_new_connection(
    release: Release, image: Image, extra_image: Image, upgrade: str, figures: list[str]
) -> None:
    routes = [NEW, NEW_BY_LABEL]
    with closing(UntunedClient(release, image, "client", routes)) as client:
        for route in routes:
            client.wait_on_leader(route)
        before = {route: client.failures(route) for route in routes}
        if upgrade == "reused values":
            helm("upgrade", NAME, CHART, "--namespace", release.namespace, "--reuse-values", *image.settings, *WAIT)
        else:
            release.upgrade(extra_image if upgrade == "released image" else image, *WAIT)
        release.wait_node_proxies_replaced()
        for route in routes:
            client.wait_on_leader(route)
        assert {route: client.failures(route) for route in routes} == before
        pauses = ", ".join(f"{route} {client.longest_pause_s(route):.1f} s" for route in routes)
        figures.append(f"longest pause in an upgrade with the {upgrade}: {pauses}")
