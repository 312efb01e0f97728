"""values-hardened.yaml as it is shipped, and the way to it from a default installation."""

import json
import os
import ssl
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support import processes, timeouts
from tests.support.cluster.backup_manual import Manual, commands_with, file_with
from tests.support.cluster.cluster_access import Access, Answer, CommandFailed, Image, helm, kubectl
from tests.support.cluster.deployed_pods import CPU_REQUEST
from tests.support.cluster.elected_workload import ELECTION, ElectedWorkload, elected, let_agents_read_pods, share_ca
from tests.support.cluster.program_reports import PROGRAM, Reports, overlaps
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release, namespace
from tests.support.cluster.scraping import assert_prometheus_scrapes, generate_jobs
from tests.support.cluster.tls_access import TlsAccess
from tests.support.cluster.tls_release import (
    HARDENED,
    OWN_CERTIFICATE,
    HardenedRelease,
    issue_certificate,
    removing_cluster_role,
)
from tests.support.prerequisites import PROMETHEUS
from tests.support.waiting import eventually

JOIN = {"key": "0123456789abcdef", "stops_within_ms": 10_000, "hold_ms": 2000}


@pytest.fixture(scope="module")
def installed(access: Access, image: Image, own_namespace: str) -> Iterator[HardenedRelease]:
    with removing_cluster_role(own_namespace), HardenedRelease(access, own_namespace) as release:
        release.install(image, *HARDENED)
        yield release


@pytest.fixture(scope="module")
def reports(installed: Release) -> Iterator[Reports]:
    with Reports(next(iter(installed.pods.values())).address or "") as reports:
        yield reports


@pytest.fixture(scope="module")
def jobs(access: Access, installed: Release, shop: str, reports: Reports) -> ElectedWorkload:
    """Return a singleton that is configured for TLS, but has not been created yet."""
    return ElectedWorkload(access, shop, share_ca(installed, shop), reports)


def ask_leader(release: Release, method: str, path: str, value: Any = None, token: str = "") -> Answer:
    """Send a request to the leader, and repeat it if leadership moves meanwhile."""

    def answered() -> Answer | None:
        leader = release.leading()
        answer = leader and release.access.ask(release.place(release.pods[leader.name]), method, path, value, 10, token)
        return answer if answer and answer.status not in (307, 503) else None

    return eventually(answered, f"the leader's response to {method} {path}")


def problem(answer: Answer) -> tuple[int, str]:
    """Return the status of a response and the name of its problem type, which is empty for a success."""
    return answer.status, answer.json()["type"].rpartition(":")[2] if answer.status >= 400 else ""


def pod_token(workload: ElectedWorkload, pod: str) -> str:
    bound = ("--bound-object-kind=Pod", f"--bound-object-name={pod}")
    return workload.kubectl("create", "token", "default", "--audience=raftq", *bound).strip()


def on_laptop(release: Release, *words: str) -> Any:
    """Run `raftq` outside of the cluster, with only the kubeconfig, and return its JSON output."""
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", release.namespace, *words, "--json"]
    own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
    done = processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)
    if done.returncode:
        raise CommandFailed(f"raftq {' '.join(words)}\n{done.stdout}{done.stderr}")
    return json.loads(done.stdout)


def assert_plain_http_is_refused(access: Access, release: Release) -> None:
    for pod in release.pods.values():
        ask = partial(access.ask, release.place(pod), "GET", timeout_s=10)
        assert problem(ask("/v1/status", token=release.token)) == (403, "tls-required")
        assert ask("/livez").status == 200


def test_hardened_values_keep_their_promises(
    access: Access, release: HardenedRelease, jobs: ElectedWorkload, image: Image
) -> None:
    """The promises share one test, so that the other checks run while the singleton starts."""
    jobs.create(image, 1)
    data, admin, metrics = release.token, release.generated("admin-token"), release.generated("metrics-token")
    reader = release.generated("read-token")
    ask = partial(ask_leader, release)

    assert_plain_http_is_refused(access, release)

    for path in ("/v1/status", "/v1/data", "/v1/elections"):
        assert problem(ask("GET", path)) == (401, "token-missing")
        assert problem(ask("GET", path, token=metrics)) == (403, "invalid-token")
        assert ask("GET", path, token=data).status == ask("GET", path, token=reader).status == 200

    assert problem(ask("GET", "/metrics")) == (401, "token-missing")
    assert problem(ask("GET", "/metrics", token=data)) == (403, "invalid-token")
    assert b"\nraftq_term " in ask("GET", "/metrics", token=metrics).body

    assert problem(ask("PUT", "/v1/data/colour", "blue", reader)) == (403, "read-only-token")
    assert ask("PUT", "/v1/data/colour", "blue", data).status in (200, 201)
    assert problem(ask("POST", "/v1/pause", {"reason": "test"}, data)) == (403, "invalid-token")
    assert ask("POST", "/v1/pause", {"reason": "test"}, admin).status == 200
    assert ask("DELETE", "/v1/pause", token=admin).status == 200

    running = jobs.wait_running()
    assert running.term > 0

    foreign = JOIN | {"namespace": "other", "pod": "other-0"}
    assert ask("POST", f"/v1/elections/{ELECTION}/join", foreign, data).status == 403
    eventually(lambda: ask("POST", f"/v1/elections/{ELECTION}/join", foreign, admin).json()["token"], "a fencing token")

    def namespaces_seen_with(token: str) -> set[str]:
        return {each["namespace"] for each in ask("GET", "/v1/elections", token=token).json()["elections"]}

    of_pod = pod_token(jobs, running.pod)
    assert namespaces_seen_with(of_pod) == {jobs.namespace}
    assert namespaces_seen_with(data) == {jobs.namespace, "other"}
    assert ask("GET", "/v1/data", token=of_pod).status == 403

    def in_pod() -> Any:
        return json.loads(release.kubectl("exec", MEMBERS[0], "--", "raftq", "status", "--json"))

    for status in (in_pod, partial(on_laptop, release, "status")):  # each fails while a pod is slow to respond
        assert {each["name"] for each in eventually(status, "raftq status to succeed")["members"]} == {*MEMBERS}


@PROMETHEUS.mark
def test_prometheus_scrapes_with_tls_and_the_metrics_token(release: Release, tmp_path: Path) -> None:
    [job] = generate_jobs(release, tmp_path)
    assert_prometheus_scrapes(release, job, tmp_path)


def test_backup_with_its_own_account_and_label_restores_the_document(
    release: Release, image: Image, tmp_path: Path
) -> None:
    manual = Manual(release.namespace, image, tmp_path)
    assert ask_leader(release, "PUT", "/v1/data/saved", "blue", release.token).status == 201
    release.kubectl("create", "serviceaccount", "uploader")
    account = tmp_path / "account.yaml"
    account.write_text(file_with("podSpec"))
    manual.back_up_to_volume(release, f"--values={account}", "--set=backup.podLabels.team=shop")
    pods = ("get", "pods", "--selector=job-name=first-backup,team=shop", "--field-selector=status.phase=Succeeded")
    assert release.kubectl(*pods, "--output=jsonpath={.items[*].spec.serviceAccountName}") == "uploader"
    assert manual.diagnose_backups()["state"] == "ok"
    assert ask_leader(release, "PUT", "/v1/data/saved", "red", release.token).status == 200
    manual.run(commands_with("--namespace raftq data restore backup.raftq"))
    assert ask_leader(release, "GET", "/v1/data/saved", token=release.token).json() == "blue"


@pytest.mark.long
def test_helm_test_passes(release: Release) -> None:
    assert "Succeeded" in helm("test", NAME, "--namespace", release.namespace)


@pytest.mark.long
def test_token_of_a_deleted_pod_is_rejected(release: Release, jobs: ElectedWorkload, image: Image) -> None:
    workload = jobs.named("deleted")
    workload.create(image, 1)
    pod = workload.wait_running().pod
    join = partial(ask_leader, release, "POST", "/v1/elections/borrowed/join", JOIN, pod_token(workload, pod))
    assert join().status == 200

    workload.kubectl("delete", "pod", pod)

    eventually(lambda: problem(join()) == (403, "invalid-token"), "a rejection", timeouts.RECOVERY_S, every_s=1)


@pytest.mark.long
def test_team_with_only_the_cli_role_can_adopt(
    release: Release, jobs: ElectedWorkload, reports: Reports, image: Image
) -> None:
    team = f"{release.namespace}-team"
    release.kubectl("create", "rolebinding", "team", f"--role={NAME}-cli", f"--user={team}")
    jobs.kubectl("create", "rolebinding", "team", "--clusterrole=edit", f"--user={team}")
    container = {
        "name": "main",
        "image": image.name,
        "command": ["python3", "-uc", PROGRAM.read_text()],
        "env": [{"name": "LISTENER", "value": reports.listener}],
        "resources": {"requests": CPU_REQUEST},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    workload = jobs.named("adopted")
    workload.create(image, 1, containers=[container], volumes=[], terminationGracePeriodSeconds=2)
    assert workload.wait_running().term == 0

    adopted = on_laptop(release, "--as", team, "adopt", f"{workload.namespace}/{workload.name}", "--yes")

    assert workload.wait_running().pod == adopted["pod"]
    assert workload.wait_running().term > 0
    assert overlaps(reports.of(workload.name)) == []


@pytest.mark.long
def test_cli_role_reaches_only_the_http_port_of_the_agents(release: Release) -> None:
    user = f"{release.namespace}-reader"
    release.kubectl("create", "rolebinding", "reader", f"--role={NAME}-cli", f"--user={user}")

    def get(path: str) -> str:
        return kubectl("get", "--raw", f"/api/v1/namespaces/{release.namespace}/{path}", f"--as={user}")

    for target in (f"{MEMBERS[0]}:7480", f"https:{MEMBERS[0]}:7480"):
        assert json.loads(eventually(partial(get, f"pods/{target}/proxy/v1/tls"), "the RoleBinding"))["only"]
    for path in (f"pods/{MEMBERS[0]}:7400/proxy/", "pods/neighbour:7480/proxy/", f"secrets/{NAME}-auth"):
        with pytest.raises(CommandFailed, match="Forbidden"):
            get(path)


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_own_certificate_is_renewed_without_a_restart(access: Access, image: Image, tmp_path: Path) -> None:
    with namespace("renewed") as name, removing_cluster_role(name), HardenedRelease(access, name) as release:
        issue_certificate(tmp_path, name)
        release.install(image, *HARDENED, *OWN_CERTIFICATE)
        tls = TlsAccess(access, release.ca, release.server_name)

        def processes_of_agents() -> set[tuple[str, int]]:
            return {(pod.uid, pod.restarts) for pod in release.pods.values()}

        def served() -> set[bytes | None]:
            return {tls.certificate(release.place(pod)) for pod in release.pods.values()}

        before, old = processes_of_agents(), eventually(served, "the first certificate")
        metrics = ask_leader(release, "GET", "/metrics", token=release.generated("metrics-token")).body
        assert b"\nraftq_http_certificate_expiry_timestamp_seconds " in metrics

        issue_certificate(tmp_path, name)

        new = {ssl.PEM_cert_to_DER_cert((tmp_path / "http-api" / "tls.crt").read_text())}
        assert new != old
        eventually(lambda: served() == new, "all agents to serve the new certificate", timeouts.RECOVERY_S, every_s=1)
        assert processes_of_agents() == before


@pytest.mark.long
def test_keep_singleton_with_a_prestop_hook_survives_the_deletion_of_its_pod(
    release: Release, jobs: ElectedWorkload, reports: Reports, image: Image
) -> None:
    """The program ignores SIGTERM, so the kubelet kills the container before the wrapper can report the exit."""
    let_agents_read_pods(jobs.namespace, release.namespace)
    workload = jobs.named("keeping")
    workload.create(image, 0, "--on-outage", "keep")
    busy = f"import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN)\n{PROGRAM.read_text()}"
    hook = {"preStop": {"exec": {"command": ["sleep", "5"]}}}
    container = {"name": "main", "args": ["python3", "-c", busy], "lifecycle": hook}
    patch = {"spec": {"replicas": 2, "template": {"spec": {"containers": [container]}}}}
    workload.kubectl("patch", f"deployment/{workload.name}", "--patch", json.dumps(patch))

    for _ in range(2):
        workload.wait_ready()
        holder = workload.wait_running()
        successor, _seconds = workload.time_next_start(partial(workload.kubectl, "delete", "pod", holder.pod))
        assert successor.term > holder.term

    assert overlaps(reports.of(workload.name)) == []


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_hardening_a_running_installation_stops_no_singleton(access: Access, image: Image) -> None:
    with (
        elected(access, image, ELECTION, has_tls=False) as (release, reports, [plain]),
        removing_cluster_role(release.namespace),
    ):

        def upgrade_without_a_stop(*values: str) -> None:
            running, runs = plain.wait_running(), reports.of(ELECTION).keys()
            release.upgrade(image, *HARDENED, *values)
            release.wait_rolled_out()
            assert plain.wait_running() == running
            assert reports.of(ELECTION).keys() == runs

        upgrade_without_a_stop("--set", "tls.only=false")

        old_pods = plain.pods()
        switched = ElectedWorkload(access, plain.namespace, share_ca(release, plain.namespace), reports)
        switched.create(image)
        switched.wait_ready()
        eventually(lambda: switched.wait_running().pod not in old_pods, "the singleton to run in a new pod")

        upgrade_without_a_stop()

        assert_plain_http_is_refused(access, release)
        holder = switched.wait_running()
        successor, _seconds = switched.time_next_start(partial(switched.delete_pod, holder.pod))
        assert successor.term > holder.term
        assert overlaps(reports.of(ELECTION)) == []
