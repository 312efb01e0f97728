"""`helm upgrade` from the chart of the latest release to today's, and back, while clients check every answer."""

import json
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from raftq_k8s.release import VERSION
from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, CommandFailed, Image, Object, run
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import DIRECT, LOCAL, NAME, Release, namespace
from tests.support.cluster.scraping import assert_prometheus_scrapes, generate_jobs
from tests.support.cluster.tls_access import TlsAccess
from tests.support.cluster.tls_release import OWN_CERTIFICATE, HardenedRelease, issue_certificate, removing_cluster_role
from tests.support.cluster.untuned_client import UntunedClient
from tests.support.cluster.web_example import PORT, Visitors, WebExample
from tests.support.documented_commands import blocks
from tests.support.prerequisites import PROMETHEUS
from tests.support.releases.released_main import RELEASE, RELEASE_VERSION, source_of
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S),
    pytest.mark.needs_image.with_args(images.released, RELEASE),
]

OLD_VALUES = ("reused", "file")
BEFORE_RELEASE = "46562725"
"""The commit of a version from which the chart refuses to upgrade. Only its chart is used."""
DENY_INGRESS = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Ingress]}
"""
ADMIT_CLIENTS = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: clients}
spec: {podSelector: {}, ingress: [{ports: [{port: 7480}, {port: 17080}]}]}
"""
"""Opens the HTTP API and the proxies. Only the chart's policy admits the members to the Raft port."""


@pytest.fixture
def chart() -> Path:
    return source_of(RELEASE) / "deploy" / "helm" / "raftq"


@pytest.fixture
def release(access: Access, chart: Path, extra_image: Image) -> Iterator[Release]:
    """Install the latest release with its default values."""
    with namespace(f"from-{RELEASE}") as name, Release(access, name) as release:
        release.install(extra_image, chart=chart)
        release.wait_settled()
        yield release


def cluster(release: Release) -> str:
    """Id of the cluster to which all pods belong."""
    [found] = release.clusters()
    return found


def bootstrap_record(release: Release) -> dict[str, str]:
    record: dict[str, str] = release.get("configmap", f"{NAME}-bootstrap").get("data", {})
    return record


def wait_replaced(release: Release, clients: CheckedClients, version: str) -> None:
    release.wait_rolled_out()
    release.wait_settled()
    assert {release.status(member)["version"] for member in release.members} == {version}
    clients.wait_continued()


def assert_read_token_only_reads(release: Release) -> None:
    token = eventually(lambda: release.secret(release.auth_secret).get("read-token"), "the key read-token")
    ask = partial(release.client_access.ask, timeout_s=timeouts.CONDITION_S, token=token)
    for member in release.members:
        place = release.place(release.pods[member])
        eventually(lambda at=place: ask(at, "GET", "/v1/data?consistency=local").status == 200, f"a read from {member}")
        refused = ask(place, "PUT", "/v1/data/by-a-reader", 1)
        assert (refused.status, refused.json()["type"]) == (403, "urn:raftq:problem:read-only-token")


@contextmanager
def upgraded(release: Release, image: Image, *options: str, figures: list[str], subject: str) -> Iterator[None]:
    """Upgrade before the block, and roll back after it. Check that no write was lost, and no answer was false."""
    before = cluster(release)
    # The hardened values admit 64 TLS handshakes from one address in 5 seconds.
    with CheckedClients(release, pause_s=0.5 if isinstance(release, HardenedRelease) else 0.02) as clients:
        start = time.monotonic()
        release.upgrade(image, *options)
        wait_replaced(release, clients, VERSION)
        figures.append(f"upgrade from {RELEASE}, {subject}: {time.monotonic() - start:.0f} s, {clients}")
        release.watch.wait_excluded_from_backups()
        yield
        release.roll_back(1)
        wait_replaced(release, clients, RELEASE_VERSION)
    clients.assert_correct()
    figures.append(f"upgrade from {RELEASE} and rollback, {subject}: {clients}")
    release.assert_never_two_leaders()
    release.assert_readers_follow_leader()
    assert cluster(release) == before
    eventually(lambda: bootstrap_record(release).get("cluster") == before, "the record of this cluster")


def policies(release: Release) -> dict[str, Object]:
    found = json.loads(release.kubectl("get", "networkpolicies", "--output=json"))["items"]
    return {each["metadata"]["name"]: each["spec"] for each in found}


@pytest.mark.parametrize("values", ["default", *(pytest.param(each, marks=pytest.mark.long) for each in OLD_VALUES)])
def test_upgrade_and_rollback_lose_nothing_and_give_no_false_answer(
    release: Release, chart: Path, image: Image, values: str, figures: list[str]
) -> None:
    options = {"default": [], "reused": ["--reuse-values"], "file": ["--values", str(chart / "values.yaml")]}[values]
    before = release.secret(release.auth_secret)
    assert "read-token" not in before
    with upgraded(release, image, *options, figures=figures, subject=f"values {values}"):
        assert_read_token_only_reads(release)
        gained = release.secret(release.auth_secret)
        service = release.services[NAME]
        assert eventually(lambda: release.read(service, "/v1/data"), "a read with the token")
        assert isinstance(release.client_access, TlsAccess)
        assert release.access.ask(service, "GET", "/v1/data", timeout_s=timeouts.CONDITION_S).status == 401
        assert policies(release) == {}
    assert release.secret(release.auth_secret) == gained == before | {"read-token": gained["read-token"]}


def test_upgrade_that_skips_the_release_is_refused(access: Access, chart: Path, image: Image) -> None:
    """No pod runs, because the chart decides by the labels of its objects."""
    with namespace("skipping") as name, Release(access, name) as release:
        release.install(image, "--set=replicaCount=0", chart=source_of(BEFORE_RELEASE) / "deploy/helm/raftq")
        with pytest.raises(CommandFailed, match=f"commit {RELEASE}"):
            release.upgrade(image)
        release.upgrade(image, chart=chart)
        release.upgrade(image)


@pytest.mark.long
def test_documented_commands_replace_the_stateful_set_of_the_manifests_without_its_pods(
    access: Access, extra_image: Image, image: Image, tmp_path: Path
) -> None:
    released = source_of(RELEASE) / "deploy" / "manifests"
    with namespace(f"manifests-{RELEASE}") as name, Release(access, name) as release:

        def run_documented(start: str) -> None:
            pods = ("get", "pods,pvc", "--output=jsonpath={.items[*].metadata['uid','deletionTimestamp']}")
            before = release.kubectl(*pods)
            [text] = [block.text for block in blocks() if block.matches(("docs/gitops.md", start))]
            run("sh", "-c", text.replace("--namespace raftq", f"--namespace {name}"))
            assert release.kubectl(*pods) == before

        release.apply_manifests(extra_image, tmp_path, released)
        release.wait_settled()
        first = cluster(release)
        claim, options = f"data-{NAME}-0", "argocd.argoproj.io/sync-options"
        release.kubectl("annotate", "pvc", claim, f"{options}-")
        run_documented("kubectl --namespace raftq annotate pvc")
        assert release.get("pvc", claim)["metadata"]["annotations"][options] == "Prune=false,Delete=false"
        run_documented("kubectl --namespace raftq delete statefulset")
        release.apply_manifests(image, tmp_path)
        release.wait_settled()
        assert {release.status(member)["version"] for member in release.members} == {VERSION}
        assert cluster(release) == first


@pytest.mark.long
@PROMETHEUS.mark
def test_open_policy_keeps_admitting_everybody_in_a_namespace_that_was_closed_later(
    access: Access, chart: Path, extra_image: Image, image: Image, faults: Faults, tmp_path: Path, figures: list[str]
) -> None:
    with namespace(f"open-{RELEASE}") as name, Release(access, name) as release:
        release.install(extra_image, "--set=networkPolicy.enabled=true", chart=chart)
        release.wait_settled()
        [open_policy] = policies(release).values()
        release.kubectl("create", "--filename=-", feed=DENY_INGRESS)
        with faults.enforced_policies(), upgraded(release, image, figures=figures, subject="enforced open policy"):
            assert policies(release)[NAME] == open_policy
            [job] = generate_jobs(release, tmp_path)
            assert_prometheus_scrapes(release, job, tmp_path)


@pytest.mark.long
@PROMETHEUS.mark
def test_hardened_release_with_node_proxies_upgrades_and_rolls_back_under_enforced_policies(
    access: Access, chart: Path, extra_image: Image, image: Image, faults: Faults, tmp_path: Path, figures: list[str]
) -> None:
    """The user's values file stays as it is, with a certificate of the user's own."""
    values = ("--values", str(chart / "values-hardened.yaml"), *OWN_CERTIFICATE)
    values += ("--set", "nodeProxy.enabled=true,networkPolicy.egress.enabled=true")
    route = f"new {LOCAL}:{PORT}"
    with (
        faults.enforced_policies(),
        namespace(f"hardened-{RELEASE}") as name,
        removing_cluster_role(name),
        HardenedRelease(access, name) as release,
    ):
        release.kubectl("create", "--filename=-", feed=f"{DENY_INGRESS}---{ADMIT_CLIENTS}")
        issue_certificate(tmp_path / "pki", name)
        WebExample(release, extra_image, *values, chart=chart)
        leader = release.pods[release.wait_settled().name]
        with pytest.raises(OSError):  # noqa: PT011 (a policy may reject or drop the connection)
            socket.create_connection((leader.address, 7400), timeout=2).close()
        [job, _] = generate_jobs(release, tmp_path)
        client = UntunedClient(release, image, "client", [route])

        def wait_routed() -> None:
            """Only the pod is compared, because the web server has neither the token nor the CA to learn the term."""
            release.wait_node_proxies_replaced()
            seen, leader = len(client.answers(route)), release.wait_settled().name
            eventually(lambda: leader in [each.pod for each in client.answers(route)[seen:]], "an answer", every_s=0.5)

        wait_routed()
        with upgraded(release, image, figures=figures, subject="hardened, node proxies, enforced policies"):
            wait_routed()
            assert_prometheus_scrapes(release, job, tmp_path)
        wait_routed()
        figures.append(
            f"meanwhile, {client.failures(route)} of {len(client.answers(route))} failed at the node proxies"
        )


@pytest.mark.long
@pytest.mark.parametrize("target", ["web", "web-proxy"])
def test_upgrade_fails_no_request_to_the_application_through_the_direct_route(
    access: Access, chart: Path, extra_image: Image, image: Image, target: str, figures: list[str]
) -> None:
    values = [f'--set-json=service.extraPorts=[{{"name": "web", "port": 80, "targetPort": "{target}"}}]']
    if target == "web-proxy":
        values.append('--set-json=proxy.ports=[{"name": "web-proxy", "port": 8081, "targetPort": 8080}]')
    with namespace(f"web-{RELEASE}") as name, Release(access, name) as release:
        example = WebExample(release, extra_image, *values, chart=chart, leader_ports=())
        example.wait_routed_to_leader_only()
        with Visitors(access, release.services[DIRECT]._replace(port=80)) as visitors:
            release.upgrade(image, "--reuse-values")
            release.wait_rolled_out()
            example.wait_routed_to_leader_only()
        figures.append(f"upgrade, {target}: {len(visitors.failed_at)} of {len(visitors.attempts)} failed")
        assert visitors.failed_at == []
        release.assert_readers_follow_leader(since=time.monotonic())


def move_record_to_birth(release: Release) -> None:
    """Leave the bootstrap record only in the ConfigMap NAME-birth, as the agents of 0.1.0 wrote it."""
    record = bootstrap_record(release)
    metadata = {
        "name": f"{NAME}-birth",
        "labels": {"app.kubernetes.io/managed-by": "Helm"},
        "annotations": {"meta.helm.sh/release-name": NAME, "meta.helm.sh/release-namespace": release.namespace},
    }
    data = {"cluster": record["cluster"], "birth": record["record"], "term": record["term"], "former": ""}
    birth = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}
    release.kubectl("create", "--filename=-", feed=json.dumps(birth))
    release.empty_bootstrap_record()


@pytest.mark.long
def test_record_in_the_birth_config_map_prevents_a_second_cluster(release: Release, image: Image) -> None:
    """All volumes are lost, so only that ConfigMap remembers the cluster."""
    lost = cluster(release)
    eventually(lambda: bootstrap_record(release).get("cluster") == lost, "the record of this cluster")
    release.delete_all_volumes()
    move_record_to_birth(release)
    assert bootstrap_record(release) == {}
    release.upgrade(image, "--reuse-values", "--set=externalScaling=true")
    release.scale(3)
    eventually(lambda: release.all_unready_with(lost), "all pods to report the loss", timeouts.RECOVERY_S, every_s=0.5)
    assert bootstrap_record(release)["cluster"] == lost
