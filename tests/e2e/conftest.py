"""End-to-end tests on the cluster of KUBECONFIG, with the image RAFTQ_E2E_IMAGE, which its nodes must have or can pull.

Each module installs one release of the chart in its own namespace, with default values and those of its VALUES, and
watches its pods and EndpointSlices from the beginning. If the module sets SERVES_SHOP, the release also serves the
workloads of the namespace `shop`. After each test the watch must never have shown two pods with the leader label, or
two behind a Service of the leader.
"""

import os
import re
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.support.cluster import cluster_access, cluster_faults
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import RECOVERY_TIMEOUT_S, Release, namespace, serving


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            item.add_marker(pytest.mark.timeout(420))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    release = getattr(item, "funcargs", {}).get("release")
    if report.failed and isinstance(release, Release):
        report.sections.append((f"evidence from {release.namespace}", release.evidence()))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reports = [each for group in terminalreporter.stats.values() for each in group]
    lines = [line for each in reports for name, line in getattr(each, "user_properties", ()) if name == "figure"]
    if lines:
        terminalreporter.section("measured on the cluster")
        for line in dict.fromkeys(lines):
            terminalreporter.line(line)


@pytest.fixture
def figures(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """Measurements for the summary at the end of the run."""
    lines: list[str] = []
    yield lines
    request.node.user_properties += [("figure", line) for line in lines]


@pytest.fixture(scope="session")
def access() -> Iterator[Access]:
    if reason := cluster_access.missing():
        pytest.skip(reason)
    with cluster_access.open_access() as access:
        yield access


@pytest.fixture(scope="session")
def image(access: Access) -> Image:
    return Image.parse(os.environ["RAFTQ_E2E_IMAGE"])


@pytest.fixture(scope="session")
def faults(access: Access) -> Faults:
    found = cluster_faults.find()
    if isinstance(found, str):
        pytest.skip(found)
    return found


@pytest.fixture(scope="module")
def own_namespace(access: Access, request: pytest.FixtureRequest) -> Iterator[str]:
    subject = re.sub(r"^test_|[^a-z]", "", Path(request.node.path).stem)
    with namespace(subject[:20]) as name:
        yield name


@pytest.fixture(scope="module")
def shop(access: Access) -> Iterator[str]:
    with namespace("shop") as name:
        yield name


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str, request: pytest.FixtureRequest) -> Iterator[Release]:
    values = getattr(request.module, "VALUES", ())
    if getattr(request.module, "SERVES_SHOP", False):
        values = (*values, *serving(request.getfixturevalue("shop")))
    with Release(access, own_namespace) as release:
        release.install(image, *values)
        yield release


@pytest.fixture
def release(installed: Release) -> Iterator[Release]:
    """Release of the module, healthy at the start of the test, and never with two leaders that traffic could reach."""
    try:
        installed.wait_settled(RECOVERY_TIMEOUT_S)
    except AssertionError as error:
        raise AssertionError(f"{error}\n{installed.evidence()}") from None
    yield installed
    installed.assert_never_two_leaders()


@pytest.fixture
def writes(release: Release, request: pytest.FixtureRequest) -> Iterator[AcknowledgedWrites]:
    """A client that writes through the Service NAME during the test. Afterwards there must be a leader again, and no
    acknowledged write may be missing."""
    with AcknowledgedWrites(release, re.sub(r"[^a-z0-9]+", "-", request.node.name) + "-") as writes:
        yield writes
        release.wait_settled(60)
    writes.assert_complete()
