"""`helm upgrade` and `helm rollback` of a release whose clients use the node proxies."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.soak.checked_clients import CheckedClients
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
def test_upgrade_and_rollback_fail_no_new_connection(
    release: Release, image: Image, extra_image: Image, upgrade: str, figures: list[str]
) -> None:
    routes = [NEW, NEW_BY_LABEL]
    with closing(UntunedClient(release, image, "client", routes)) as client, CheckedClients(release) as writers:

        def count_failures() -> dict[str, int]:
            release.wait_node_proxies_replaced()
            for route in routes:
                client.wait_on_leader(route)
            return {route: client.failures(route) for route in routes}

        before = count_failures()
        if upgrade == "reused values":
            helm("upgrade", NAME, CHART, "--namespace", release.namespace, "--reuse-values", *image.settings, *WAIT)
        elif upgrade == "released image":
            release.upgrade(extra_image, *WAIT)
        else:
            release.upgrade(image, *WAIT)
        assert count_failures() == before
        release.roll_back(1)
        release.wait_rolled_out()
        assert count_failures() == before
        pauses = ", ".join(f"{route} {client.longest_pause_s(route):.1f} s" for route in routes)
    writers.assert_correct()
    figures.append(f"upgrade with the {upgrade} and rollback, longest pause: {pauses}; {writers}")
