"""End-to-end tests on the cluster of KUBECONFIG. They run one at a time; tests/README.md describes the two tiers.

All images are built before the first test. Each module then installs one Helm release in its own namespace, with the
default values and those in its VALUES, and watches its pods and EndpointSlices from the beginning. If the module sets
SERVES_SHOP, the release also serves the workloads of the namespace `shop`. After each test, the watch must never have
shown two pods with the leader label, two addresses in one of the agents' slices, or two pods behind a Service of the
leader. Only the bridge may add a second pod to a Service, and it must remove that pod before the next test begins.
The three readers in `tests/support/slice_readers.py` must have exactly the leader, and must never have lacked an
endpoint because of the bridge.

The modules in SHARING_MODULES run last, and pass one release on from module to module.
"""

import re
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster import cluster_access, cluster_faults, images
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.adoption_shop import Shop
from tests.support.cluster.cluster_access import Access, CommandFailed, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.program_reports import Reports
from tests.support.cluster.raftq_release import Release, namespace, serving
from tests.support.cluster.recovery import wait_recovered
from tests.support.cluster.shared_installation import SHARING_MODULES, SharedInstallation, position


def _own(items: list[pytest.Item]) -> list[pytest.Item]:
    return [item for item in items if item.path.is_relative_to(Path(__file__).parent)]


@pytest.hookimpl(tryfirst=True)  # before `-m` selects tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    own = set(_own(items))
    items.sort(key=lambda item: position(item.path.name if item in own else ""))
    for item in own:
        has_faults = "fault_injector" in item.fixturenames
        if has_faults:
            item.add_marker(pytest.mark.cluster_faults)
        if item.get_closest_marker("timeout") is None:
            item.add_marker(
                pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S if has_faults else timeouts.CLUSTER_TEST_S)
            )


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    """Check the cluster, and build the images now, so that no build competes with the pods of a test."""
    items = _own(session.items)
    if not items or session.config.option.collectonly or session.testsfailed:
        return
    if reason := cluster_access.unusable():
        pytest.exit(f'{reason}. See "Cluster tests" in tests/README.md.', pytest.ExitCode.USAGE_ERROR)
    report = session.config.get_terminal_writer()
    needed = dict.fromkeys(mark.args for item in items for mark in item.iter_markers("needs_image"))
    try:
        report.line("preparing the image under test")
        report.flush()
        images.current()
        for build, source in needed:
            report.line(f"building the image of {Path(source).name}")
            report.flush()
            with suppress(images.CannotBuild, pytest.skip.Exception):  # the tests that need it report that
                build(source)
    except (images.CannotBuild, CommandFailed) as error:
        pytest.exit(str(error), pytest.ExitCode.USAGE_ERROR)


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
    """Collect measurements for the summary at the end of the run."""
    lines: list[str] = []
    yield lines
    request.node.user_properties += [("figure", line) for line in lines]


@pytest.fixture(scope="session")
def access() -> Iterator[Access]:
    with cluster_access.open_access() as access:
        yield access


@pytest.fixture(scope="session")
def image() -> Image:
    return images.current()


@pytest.fixture
def extra_image(request: pytest.FixtureRequest) -> Image:
    """Return the image that the test names in its marker `needs_image`."""
    build, source = request.node.get_closest_marker("needs_image").args
    try:
        return build(source)
    except images.CannotBuild as error:
        pytest.skip(str(error))


@pytest.fixture(scope="session")
def fault_injector() -> Faults:
    found = cluster_faults.find()
    if isinstance(found, str):
        pytest.skip(found)
    return found


@pytest.fixture
def faults(fault_injector: Faults, access: Access, image: Image) -> Iterator[Faults]:
    """Inject faults. After a cluster-wide fault, the next test starts only when Kubernetes has recovered."""
    yield fault_injector
    if fault_injector.has_disturbed_cluster:
        fault_injector.has_disturbed_cluster = False
        wait_recovered(access, image)


@pytest.fixture(scope="module")
def own_namespace(request: pytest.FixtureRequest) -> Iterator[str]:
    subject = re.sub(r"^test_|[^a-z]", "", Path(request.node.path).stem)
    with namespace(subject[:20]) as name:
        yield name


@pytest.fixture(scope="module")
def shop() -> Iterator[str]:
    with namespace("shop") as name:
        yield name


@pytest.fixture(scope="session")
def shared_installation(access: Access, image: Image) -> Iterator[SharedInstallation]:
    @contextmanager
    def install() -> Iterator[Release]:
        with namespace("shared") as name, Release(access, name) as release:
            release.install(image)
            yield release

    with closing(SharedInstallation(install)) as shared:
        yield shared


@pytest.fixture(scope="module", autouse=True)
def _begin_module(shared_installation: SharedInstallation, request: pytest.FixtureRequest) -> None:
    """The previous module cannot decide this: pytest counts a failed teardown only after that module has ended."""
    shared_installation.begin_module(request.path.name, request.session.testsfailed)


@pytest.fixture
def changes_installation(shared_installation: SharedInstallation) -> None:
    """Give the next module a new installation, because this test leaves a change behind."""
    shared_installation.is_changed = True


@pytest.fixture(scope="module")
def installed(
    access: Access, image: Image, shared_installation: SharedInstallation, request: pytest.FixtureRequest
) -> Iterator[Release]:
    if request.path.name in SHARING_MODULES:
        assert not {"VALUES", "SERVES_SHOP"} & vars(request.module).keys(), "a shared release has the default values"
        yield shared_installation.get()
        return
    own_namespace = request.getfixturevalue("own_namespace")
    values = getattr(request.module, "VALUES", ())
    if getattr(request.module, "SERVES_SHOP", False):
        values = (*values, *serving(request.getfixturevalue("shop")))
    with Release(access, own_namespace) as release:
        release.install(image, *values)
        yield release


@pytest.fixture
def release(installed: Release, request: pytest.FixtureRequest) -> Iterator[Release]:
    """Return the module's release when it is healthy. Afterwards, check the history of its labels and routes."""
    try:
        installed.wait_settled()
        if "faults" in request.fixturenames:
            installed.replace_restarted_pods()
    except AssertionError as error:
        raise AssertionError(f"{error}\n{installed.evidence()}") from None
    yield installed
    installed.assert_routes_were_correct()


@pytest.fixture
def writes(release: Release, request: pytest.FixtureRequest) -> Iterator[AcknowledgedWrites]:
    """Write through the Service NAME during the test. Afterwards, check that no acknowledged write is missing."""
    with AcknowledgedWrites(release, re.sub(r"[^a-z0-9]+", "-", request.node.name) + "-") as writes:
        yield writes
        release.wait_settled()
    writes.assert_complete()


@pytest.fixture(scope="module")
def shopping(access: Access, installed: Release, image: Image, shop: str) -> Iterator[Shop]:
    pod = next(iter(installed.pods.values()))
    with Reports(pod.address or "") as reports:
        yield Shop(access, shop, installed, reports, image)
