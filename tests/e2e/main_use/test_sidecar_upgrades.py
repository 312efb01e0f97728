"""Ordinary upgrades through `raftq sidecar`, under traffic to both leader Services and to the user's own Service."""

import json
import time
from collections.abc import Iterator
from copy import replace
from functools import partial
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.admission import admission_policies
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.cluster.sidecar_user import BY_LABEL, DIRECT, OWN, User, Version, tcp_and_udp
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM_3
from tests.support.releases.released_main import RELEASE, source_of
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(3 * timeouts.LONG_CLUSTER_TEST_S)]

COPY = "copy"


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    """Watch the namespace, and show the store's pods after a failure. The raftq chart is not installed."""
    with namespace("upgrades") as name, admission_policies(name), Release(access, name) as release:
        release.members = ("store-0", "store-1", "store-2")
        release.auth_secret = "store-raftq-auth"
        yield release
        release.watch.assert_never_two_leaders(BY_LABEL, DIRECT)


@pytest.fixture
def user(tool: str, release: Release, tmp_path: Path, figures: list[str]) -> User:
    return User(tool, release, tmp_path, figures)


@pytest.mark.needs_image.with_args(images.derived, REPOSITORY / "tests/support/cluster/other_user")
@pytest.mark.parametrize(
    ("tool", "has_claim"), [("kubectl", False), pytest.param("helm3", True, marks=HELM_3.mark), ("helm", False)]
)
def test_ordinary_upgrades_fail_no_connection_to_the_leader(
    user: User, image: Image, extra_image: Image, has_claim: bool
) -> None:
    options = [f"--image={image.name}", *([] if has_claim else ["--add-claim"])]
    version = Version(image.name, has_claim=has_claim)
    user.deploy(version, *options)
    user.wait_rolled_out()

    def upgrade(step: str, **changes: object) -> None:
        nonlocal version
        version = replace(version, **changes)
        with user.loses_no_connection(step, BY_LABEL, DIRECT):
            user.deploy(version, *options)

    upgrade("a new image", image=extra_image.name)

    # kube-proxy refuses connections to any Service for a moment after a rename, so the count begins after that moment.
    # The user's own Service then fails until a new pod has the container port's new name.
    user.deploy(replace(version, port_name="site", is_held=True), *options)
    time.sleep(2)  # kube-proxy applies the rename
    upgrade("a renamed port", port_name="site")

    # The added port comes first, so it takes over the proxy's port 17080.
    upgrade("an added port", other_ports=({"name": "admin", "port": 9080},))
    for service in (BY_LABEL, DIRECT):
        user.wait_served(service, 9080, port=9080)

    upgrade("more pods", replicas=5)
    upgrade("fewer pods", replicas=3)

    upgrade("a moved port", port=9090)
    user.wait_served(BY_LABEL, 9090)
    with user.loses_no_connection("a rollback", BY_LABEL, DIRECT):
        user.roll_back()
    user.wait_served(BY_LABEL, 8080)

    with user.loses_no_connection("the removal of the agent", OWN):
        if not has_claim:  # Kubernetes cannot remove a volume claim template
            user.release.kubectl("delete", "statefulset", "store", "--cascade=orphan")
        user.deploy(replace(version, port=8080))
    for pod in user.release.members:
        assert [each["name"] for each in user.release.get("pod", pod)["spec"]["containers"]] == ["server"]


@pytest.mark.needs_image.with_args(images.released, RELEASE)
@pytest.mark.parametrize(("tool", "options"), [("helm", []), ("kubectl", ["--no-proxy"])], ids=["proxy", "no-proxy"])
def test_output_of_the_released_filter_is_upgraded_without_a_failed_connection(
    user: User, image: Image, extra_image: Image, options: list[str]
) -> None:
    """With the proxy, the release is then rolled back. Without it, the proxy is added."""
    version = Version(image.name, other_ports=tcp_and_udp("dns", 5353), peer_ports=tcp_and_udp("gossip", 7946))
    user.deploy(version, f"--image={extra_image.name}", *options, source=source_of(RELEASE))
    user.wait_rolled_out()
    spec = user.release.get("service", BY_LABEL)["spec"]
    copied = {field: spec[field] for field in ("selector", "ports", "publishNotReadyAddresses") if field in spec}
    copy = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": COPY}, "spec": copied}
    user.release.kubectl("create", "--filename=-", feed=json.dumps(copy))
    services = (BY_LABEL, DIRECT, COPY)

    second_step = "an added proxy" if options else f"the rollback to {RELEASE}"
    with user.loses_no_write(f"the upgrade from {RELEASE} and {second_step}"):
        with user.loses_no_connection(f"the upgrade from {RELEASE}", *services):
            user.deploy(version, f"--image={image.name}", *options)
        eventually(lambda: not any(map(user.unresolved_ports, services)), "an endpoint for every port")

        with user.loses_no_connection(second_step, *services):
            if options:
                user.deploy(version, f"--image={image.name}")
            else:
                user.roll_back()
        eventually(lambda: not any(map(user.unresolved_ports, services)), "an endpoint for every port")


@pytest.mark.needs_image.with_args(images.released, RELEASE)
@pytest.mark.parametrize("tool", ["kubectl"])
def test_output_of_the_released_filter_is_upgraded_and_rolled_back_under_enforced_policies(
    user: User, image: Image, extra_image: Image, faults: Faults
) -> None:
    """Failed connections to the application are not counted, because a policy admits a new pod only after a moment."""
    version = Version(image.name, is_restricted=True)
    with faults.enforced_policies():
        user.deploy(version, f"--image={extra_image.name}", source=source_of(RELEASE))
        user.wait_rolled_out()
        assert user.release.get("networkpolicy", "store-raftq")
        with user.loses_no_write(f"the upgrade from {RELEASE} and the rollback, with enforced policies"):
            for step in (partial(user.deploy, version, f"--image={image.name}"), user.roll_back):
                step()
                user.wait_rolled_out()
                user.wait_served(BY_LABEL)
