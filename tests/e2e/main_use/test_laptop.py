"""Commands from outside the cluster, by accounts with few rights, an exec plugin, and a proxy."""

import json
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import CommandFailed, kubectl
from tests.support.cluster.raftq_release import MEMBERS, Release
from tests.support.waiting import eventually

Command = Callable[..., subprocess.CompletedProcess[str]]

READER = """
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules:
  - {apiGroups: [""], resources: [pods, pods/proxy], verbs: [get, list]}
"""


class HttpsProxy(socketserver.ThreadingTCPServer):
    """Carries out CONNECT, and counts."""

    daemon_threads = True
    tunnels = 0


class Tunnel(socketserver.StreamRequestHandler):
    server: HttpsProxy

    def handle(self) -> None:
        method, address, _ = self.rfile.readline().split()
        assert method == b"CONNECT"
        while self.rfile.readline().strip():
            pass
        self.server.tunnels += 1
        host, _, port = address.decode().rpartition(":")
        with socket.create_connection((host, int(port))) as target, suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 Connected\r\n\r\n")
            pair = {target: self.connection, self.connection: target}
            while all(pair[source].send(source.recv(65536)) for source in select.select(list(pair), [], [])[0]):
                pass


@pytest.fixture
def proxy() -> Iterator[HttpsProxy]:
    with HttpsProxy(("127.0.0.1", 0), Tunnel) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def as_account(release: Release, proxy: HttpsProxy, tmp_path: Path) -> Callable[[str], Command]:
    """Runs `raftq` as a ServiceAccount, whose token comes from an exec plugin, through a proxy."""
    cluster = json.loads(kubectl("config", "view", "--raw", "--minify", "--output=json"))["clusters"][0]

    def choose(account: str) -> Command:
        release.kubectl("create", "serviceaccount", account)
        credentials = {
            "apiVersion": "client.authentication.k8s.io/v1",
            "kind": "ExecCredential",
            "status": {"token": release.kubectl("create", "token", account).strip()},
        }
        plugin = {"apiVersion": credentials["apiVersion"], "command": "echo", "args": [json.dumps(credentials)]}
        via_proxy = cluster["cluster"] | {"proxy-url": f"http://127.0.0.1:{proxy.server_address[1]}"}
        context = {"cluster": cluster["name"], "user": account, "namespace": release.namespace}
        file = tmp_path / account
        file.write_text(
            json.dumps(
                {
                    "current-context": "laptop",
                    "contexts": [{"name": "laptop", "context": context}],
                    "clusters": [{"name": cluster["name"], "cluster": via_proxy}],
                    "users": [{"name": account, "user": {"exec": plugin}}],
                }
            )
        )

        def run(*words: str) -> subprocess.CompletedProcess[str]:
            command = [sys.executable, "-m", "raftq_k8s.cli.main", "--context", "laptop", *words]
            own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
            environment = own | {"KUBECONFIG": str(file)}
            return processes.run(
                command, env=environment, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False
            )

        return run

    return choose


def succeeded(done: subprocess.CompletedProcess[str]) -> str:
    """Output of a command. Raises `CommandFailed`."""
    if done.returncode:
        raise CommandFailed(f"{done.stdout}{done.stderr}")
    return done.stdout


def status(raftq: Command) -> Any:
    return json.loads(succeeded(raftq("status", "--json")))


@pytest.mark.long
def test_editor_of_the_namespace_may_do_everything(
    release: Release, proxy: HttpsProxy, as_account: Callable[[str], Command]
) -> None:
    raftq = as_account("editor")
    release.kubectl(
        "create", "rolebinding", "editor", "--clusterrole=edit", f"--serviceaccount={release.namespace}:editor"
    )
    assert raftq("data", "put", "colour", '"blue"').returncode == 0

    def moved() -> bool:
        leader = release.wait_settled()
        successor = next(name for name in MEMBERS if name != leader.name)
        succeeded(raftq("transfer", successor))
        return bool(status(raftq)["leader"] == successor)

    eventually(moved, "a transfer that status shows")
    eventually(lambda: succeeded(raftq("doctor")), "no problem found")
    assert proxy.tunnels > 0


@pytest.mark.long
def test_account_that_may_only_read_sees_the_cluster(release: Release, as_account: Callable[[str], Command]) -> None:
    raftq = as_account("reader")
    kubectl("--namespace", release.namespace, "apply", "--filename=-", feed=READER)
    release.kubectl("create", "rolebinding", "reader", "--role=reader", f"--serviceaccount={release.namespace}:reader")

    def sees_answers() -> bool:
        leader = release.wait_settled()
        seen = status(raftq)
        return seen["leader"] == leader.name and any(each["rtt_ms"] is not None for each in seen["members"])

    eventually(sees_answers, "the leader, and what members answered themselves")
    refused = raftq("data", "put", "colour", '"red"')
    assert (refused.returncode, "pods/portforward" in refused.stderr) == (1, True)


@pytest.mark.long
def test_viewer_of_the_namespace_sees_what_the_pods_tell(
    release: Release, as_account: Callable[[str], Command]
) -> None:
    raftq = as_account("viewer")
    release.kubectl(
        "create", "rolebinding", "viewer", "--clusterrole=view", f"--serviceaccount={release.namespace}:viewer"
    )

    def sees_labels() -> bool:
        leader = release.wait_settled()
        seen = status(raftq)
        return (seen["term"], seen["leader"], seen["tolerates"]) == (leader.term, leader.name, 1)

    eventually(sees_labels, "what the labels say")
