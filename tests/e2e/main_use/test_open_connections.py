"""The two proxies of docs/open-connections.md, with a client that sets no timeout."""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing

import pytest
import yaml

from tests.support import timeouts
from tests.support.cluster import web_example
from tests.support.cluster.cluster_access import Access, Image, helm
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import BY_LABEL, LOCAL, MEMBERS, NAME, NODE_PROXIES, SEPARATE_NODES, Release
from tests.support.cluster.untuned_client import UntunedClient
from tests.support.cluster.web_example import PORT, WebExample
from tests.support.documented_commands import documented_file
from tests.support.waiting import eventually

OPEN, NEW = f"open {LOCAL}:{PORT}", f"new {LOCAL}:{PORT}"
OPEN_BY_LABEL, NEW_BY_LABEL = f"open {BY_LABEL}:{PORT}", f"new {BY_LABEL}:{PORT}"
DAEMON_SET = f"daemonset/{NAME}-node-proxy"
WAIT = ("--wait", f"--timeout={timeouts.INSTALL_S:g}s")
VALUES = ("--set=nodeProxy.enabled=true", SEPARATE_NODES)
FALLBACK = "--set=nodeProxy.fallback=true"

StartClient = Callable[..., UntunedClient]


@pytest.fixture(scope="module")
def example(access: Access, image: Image) -> Iterator[WebExample]:
    with web_example.installed(access, image, *VALUES) as example:
        yield example


@pytest.fixture
def release(example: WebExample) -> Release:
    example.wait_routed_to_leader_only()
    return example.release


@pytest.fixture
def start_client(release: Release, image: Image) -> Iterator[StartClient]:
    """Return a function that starts a client on a follower's node, and waits until the leader answers its routes."""
    with ExitStack() as clients:

        def start(*routes: str, **spec: object) -> UntunedClient:
            follower = MEMBERS[MEMBERS.index(release.wait_settled().name) - 1]
            client = UntunedClient(release, image, "client", list(routes), nodeName=release.node_of(follower), **spec)
            clients.enter_context(closing(client))
            for route in routes:
                client.wait_on_leader(route)
            return client

        yield start


def replace_node_proxies(release: Release) -> None:
    old = release.kubectl("get", "pods", f"--selector={NODE_PROXIES}", "--output=name").split()
    release.kubectl("rollout", "restart", DAEMON_SET)
    release.kubectl("wait", *old, "--for=delete", f"--timeout={timeouts.RECOVERY_S:g}s")


def assert_only_route_survives_lost_node(release: Release, faults: Faults, client: UntunedClient, route: str) -> None:
    before = client.wait_on_leader(route)
    failures = client.failures(route)
    with faults.isolated_node(release.node_of(before.pod)):
        after = client.wait_on_leader(route)
        assert after.pod != before.pod
        assert 1 <= client.failures(route) - failures <= after.term - before.term
        eventually(lambda: release.json(release.services[BY_LABEL], "/v1/leader")["id"] == after.pod, "the Service")
        assert client.answers(OPEN_BY_LABEL)[-1] == before, "the control must still hang"


def test_open_connection_leaves_a_lost_node_only_through_the_node_proxy(
    faults: Faults, release: Release, start_client: StartClient
) -> None:
    assert_only_route_survives_lost_node(release, faults, start_client(OPEN, OPEN_BY_LABEL), OPEN)


@pytest.mark.long
def test_open_connection_leaves_a_lost_node_through_the_manuals_sidecar(
    faults: Faults, release: Release, start_client: StartClient, image: Image
) -> None:
    [sidecar] = documented_file("in the client's pod")["initContainers"]
    sidecar["image"] = image.name
    own = [
        each.replace(".raftq.svc", f".{release.namespace}.svc").replace("1883", str(PORT)) for each in sidecar["args"]
    ]
    route = f"open 127.0.0.1:{PORT}"
    client = start_client(route, OPEN_BY_LABEL, initContainers=[sidecar | {"args": own}])
    assert client.failures(route) == 0, "the proxy must listen before the client starts"
    assert_only_route_survives_lost_node(release, faults, client, route)


@pytest.mark.long
def test_rollout_of_the_node_proxies_fails_no_new_connection(release: Release, start_client: StartClient) -> None:
    client = start_client(OPEN, NEW, NEW_BY_LABEL)
    before = {route: client.failures(route) for route in (OPEN, NEW, NEW_BY_LABEL)}
    replace_node_proxies(release)
    client.wait_on_leader(OPEN)
    assert {route: client.failures(route) - count for route, count in before.items()} == {
        OPEN: 1,
        NEW: 0,
        NEW_BY_LABEL: 0,
    }


@pytest.mark.long
def test_turning_the_value_off_and_on_restarts_no_member(release: Release, image: Image) -> None:
    def revision() -> str:
        return str(release.get("statefulset", NAME)["status"]["updateRevision"])

    before = revision()
    for is_on in (False, True):
        release.upgrade(image, f"--set=nodeProxy.enabled={str(is_on).lower()}", *WAIT)
        assert (LOCAL in release.services) == is_on
        assert revision() == before


@pytest.mark.long
def test_turning_fallback_on_and_off_restarts_no_pod(release: Release, image: Image, start_client: StartClient) -> None:
    def containers() -> str:
        return release.kubectl("get", "pods", "--output=jsonpath={..containerID}")

    client = start_client(OPEN, NEW)
    before = containers(), client.failures(OPEN), client.failures(NEW)
    for values, expected in (([FALLBACK], ("Cluster", "PreferSameNode")), ([], ("Local", None))):
        release.upgrade(image, *values, *WAIT)
        service = release.get("service", LOCAL)["spec"]
        assert (service["internalTrafficPolicy"], service.get("trafficDistribution")) == expected
        client.wait_on_leader(NEW)
        assert (containers(), client.failures(OPEN), client.failures(NEW)) == before


@pytest.mark.long
def test_node_without_a_proxy_is_served_only_with_fallback(
    release: Release, image: Image, start_client: StartClient
) -> None:
    def connects() -> bool:
        program = f"import socket; s = socket.socket(); s.settimeout(2); print(s.connect_ex(('{LOCAL}', {PORT})))"
        return release.kubectl("exec", "client", "--", "python3", "-c", program).strip() == "0"

    client = start_client(NEW)
    leaders_node = {"kubernetes.io/hostname": release.node_of(release.wait_settled().name)}
    elsewhere = f"--set-json=nodeProxy.nodeSelector={json.dumps(leaders_node)}"
    try:
        release.upgrade(image, elsewhere, FALLBACK, *WAIT)
        release.wait_node_proxies_replaced()
        client.wait_on_leader(NEW)
        assert connects()
        release.upgrade(image, elsewhere, *WAIT)
        eventually(lambda: not connects(), "the control to get no connection")
    finally:
        release.upgrade(image, *WAIT)


@pytest.mark.long
def test_node_proxy_that_starts_while_no_member_is_ready_finds_the_leader(
    example: WebExample, release: Release, start_client: StartClient
) -> None:
    client = start_client(NEW)
    try:
        for member in MEMBERS:
            example.set_ready(member, False)
        eventually(lambda: not any(each.ready for each in release.pods.values()), "all members to be unready")
        replace_node_proxies(release)
        client.wait_on_leader(NEW)
    finally:
        for member in MEMBERS:
            example.set_ready(member, True)


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_clients_are_served_with_a_new_port_and_a_token_for_reads(release: Release, image: Image) -> None:
    """The example's server has no token, so it no longer knows its term. It still names its pod."""
    [web] = yaml.safe_load((web_example.EXAMPLE / "values.yaml").read_text())["extraContainers"]
    second = {key: web[key] for key in ("command", "securityContext", "volumeMounts")}
    second |= {"name": "second", "image": image.name, "args": ["--port=9090"]}
    values = (f"--set-json=extraContainers[1]={json.dumps(second)}", f"--set-json=leaderPorts=[{PORT},9090]")
    added = f"new {LOCAL}:9090"

    def is_served_by_leader(route: str) -> bool:
        seen = len(client.answers(route))
        answer = eventually(lambda: client.answers(route)[seen:], f"another attempt on {route}")[-1]
        return answer.pod is not None and release.pods[answer.pod].role == "leader"

    with closing(UntunedClient(release, image, "reader", [OPEN])) as client:
        release.upgrade(image, "--set=auth.reads=true", *values, *WAIT)
        eventually(lambda: is_served_by_leader(OPEN), "the leader to answer the client that was connected")
    with closing(UntunedClient(release, image, "reader", [added])) as client:
        eventually(lambda: is_served_by_leader(added), "the leader to answer on the new port")


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_stop_start_and_uninstallation_finish_with_wait(example: WebExample, image: Image) -> None:
    """This test must be the last one. The agents may need a token for reads, so it does not wait until they settle."""
    release = example.release
    release.upgrade(image, "--set=replicaCount=0", *WAIT)
    assert not release.kubectl("get", "daemonsets", "--output=name")
    release.kubectl("wait", *(f"pod/{each}" for each in MEMBERS), "--for=delete", WAIT[1])
    release.upgrade(image, *WAIT)
    assert release.get("daemonset", f"{NAME}-node-proxy")["status"]["numberReady"] > 0
    helm("uninstall", NAME, "--namespace", release.namespace, *WAIT)
    assert not release.kubectl("get", "daemonsets", "--output=name")
