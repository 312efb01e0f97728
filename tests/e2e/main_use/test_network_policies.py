"""The web example in a namespace that denies all traffic, with the values and the policies of the manual.

The policies also block this machine, so every connection starts in a pod.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import MEMBERS, Release
from tests.support.cluster.web_example import PORT, WebExample
from tests.support.documented_commands import blocks
from tests.support.waiting import eventually

PROXY_PORT = 17080
PROXY = ("--set-json", "proxy.ports=" + json.dumps([{"name": "web-proxy", "port": PROXY_PORT, "targetPort": PORT}]))
CLIENT, STRANGER = "web-client", "stranger"
POLICIES = f"""
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: deny}}
spec: {{podSelector: {{}}, policyTypes: [Ingress, Egress]}}
---
# Only the ingress rules of the raftq pods can stop the stranger.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: stranger}}
spec: {{podSelector: {{matchLabels: {{app: {STRANGER}}}}}, policyTypes: [Egress], egress: [{{}}]}}
"""
ANSWERING_PODS = """
import json, sys, urllib.request
for host in sys.argv[1:]:
    print(json.load(urllib.request.urlopen(f"http://{host}/", timeout=2))["pod"])
"""
OPEN_PORTS = """
import socket, sys, concurrent.futures
def attempt(place):
    with socket.socket() as connection:
        connection.settimeout(2)
        host, port = place.split(":")
        return "" if connection.connect_ex((host, int(port))) else port
print(*concurrent.futures.ThreadPoolExecutor(16).map(attempt, sys.argv[1:]))
"""


@pytest.fixture
def release(access: Access, image: Image, own_namespace: str, faults: Faults) -> Iterator[Release]:
    """Return a release that is not installed yet, in a namespace with enforced policies and two idle pods."""
    security = {
        "runAsNonRoot": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    idle = {"name": "idle", "image": image.name, "command": ["sleep", "infinity"], "securityContext": security}
    with faults.enforced_policies(), Release(access, own_namespace) as release:
        release.kubectl("apply", "--filename=-", feed=POLICIES)
        for name in (CLIENT, STRANGER):
            metadata = {"name": name, "labels": {"app": name}}
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [idle]}}
            release.kubectl("create", "--filename=-", feed=json.dumps(pod))
        yield release
        release.assert_routes_were_correct()


def printed(release: Release, pod: str, script: str, *arguments: str) -> set[str]:
    return set(release.kubectl("exec", pod, "--", "python3", "-c", script, *arguments).split())


def on_all_members(release: Release, *ports: int) -> list[str]:
    return [f"{release.pods[name].address}:{port}" for name in MEMBERS for port in ports]


def in_agent(release: Release, *words: str) -> str:
    return release.kubectl("exec", MEMBERS[0], "--container=agent", "--", "raftq", *words)


def assert_client_follows_a_transfer(release: Release, *hosts: str) -> None:
    [before] = eventually(lambda: printed(release, CLIENT, ANSWERING_PODS, "web"), "an answer through the Service")
    # For a moment after a change of leader, the former leader may answer too.
    successor = next(name for name in MEMBERS if name != before and release.pods[name].role != "leader")

    def has_followed() -> bool:
        if release.pods[successor].role != "leader":
            in_agent(release, "transfer", successor)
        return printed(release, CLIENT, ANSWERING_PODS, *hosts) == {successor}

    eventually(has_followed, f"answers from {successor}", timeouts.RECOVERY_S)


def ports_open_to_stranger(release: Release) -> set[str]:
    return printed(release, STRANGER, OPEN_PORTS, *on_all_members(release, 7400, 7480, 7481, PORT, PROXY_PORT))


def test_only_the_allowed_client_reaches_the_leader(release: Release, image: Image, tmp_path: Path) -> None:
    values, policies = (each.text for each in blocks() if each[:2] == ("docs/network-policies.md", "yaml"))
    (tmp_path / "values.yaml").write_text(values)
    release.kubectl("apply", "--filename=-", feed=policies.replace(str(PROXY_PORT), str(PORT)))  # without the proxy
    WebExample(release, image, "--values", str(tmp_path / "values.yaml"), leader_ports=())
    assert_client_follows_a_transfer(release, "web")
    assert not ports_open_to_stranger(release)

    # A new pod is unrestricted for a moment. The rollout ends all connections from that moment of the installation.
    release.upgrade(image, *PROXY)
    release.kubectl("apply", "--filename=-", feed=policies)
    release.kubectl("patch", "service", "web", "--patch", '{"spec":{"ports":[{"port":80,"targetPort":"web-proxy"}]}}')
    release.wait_rolled_out()
    assert_client_follows_a_transfer(release, "web", *on_all_members(release, PROXY_PORT))
    assert not ports_open_to_stranger(release)
    assert printed(release, CLIENT, OPEN_PORTS, *on_all_members(release, PORT, PROXY_PORT)) == {str(PROXY_PORT)}

    def diagnosis_with_all_names() -> dict[str, str] | None:
        """The DNS cache lacks the names of new pods for up to 30 seconds."""
        found = {each["check"]: each["state"] for each in json.loads(in_agent(release, "doctor", "--json"))["findings"]}
        return found if found.get("DNS") == "ok" else None

    states = eventually(diagnosis_with_all_names, "a diagnosis without errors, in which all names resolve", every_s=1)
    assert [states.get(check) for check in ("peers", "kubernetes", "http")] == ["ok", "ok", None]
