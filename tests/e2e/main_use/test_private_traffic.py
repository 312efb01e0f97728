"""With the default values, neither another namespace nor somebody who sees the pods' traffic gets any data.

The control runs the same steps without encryption, and shows that the search finds what is sent in plain text. The
control for clients with `http://` addresses is the release that accepted their tokens.
"""

import json
import secrets
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.cluster import images
from tests.support.cluster.backup_manual import Manual
from tests.support.cluster.client_pod import ClientPod
from tests.support.cluster.cluster_access import CHART, HTTP_PORT, Access, Image, Object, run
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import NAME, Release, namespace
from tests.support.cluster.recorded_traffic import RAFT_PORT, Flow, Recording, recording
from tests.support.prerequisites import TCPDUMP
from tests.support.releases.released_main import source_of
from tests.support.waiting import eventually

pytestmark = TCPDUMP.mark

ACCEPTS_PLAIN_TOKENS = "1a78caaa"
CLIENT = """
import asyncio, sys
from pathlib import Path
from raftq_k8s.client import Client

async def main(scheme, service, key, value):
    ca_file = "/etc/raftq-client/ca.crt" if scheme == "https" else None
    async with Client(f"{scheme}://{service}:7480", token=Path("/etc/raftq-client/token"), ca_file=ca_file) as client:
        revision = (await client.put(key, value)).revision
        assert (await client.get(key)).value == value
        assert (await anext(client.watch(revision - 1))).changes[0].value == value
        print((await client.status()).member)

asyncio.run(main(*sys.argv[1:]))
"""
CARELESS = """
import asyncio, subprocess, sys
from pathlib import Path
from raftq_k8s.client import Client, ClientError

url, token = "http://raftq:7480", "/etc/raftq-client/token"
try:
    asyncio.run(Client(url, token=Path(token)).get("key"))
    print("works")
except ClientError as error:
    print("refused" if "https://" in str(error) else error)
asyncio.run(Client("raftq:7480", token=Path(token), ca_file="/etc/raftq-client/ca.crt").get("key"))
for command in sys.argv[1:]:
    words, _, program = command.partition(" -- ")
    line = ["raftq", *words.split(), "--server", url, "--token-file", token, *(["--", program] if program else [])]
    with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        signs = ("https://", "leader is now", "application_mode")  # a refusal, or responses to the proxy and wrapper
        said = (line for line in process.stdout if any(sign in line for sign in signs))
        first = next(said, None)
        print("refused" if "https://" in (first or "") else "works" if first or not process.wait() else "fails")
        process.terminate()
"""
"""Uses the client and each given command with an `http` address and the token, and prints how each attempt ended."""
COMMANDS = ("data get", "proxy --listen 127.0.0.1:0 --port 7480", "run -- true")
"""With `--election`, the wrapper would have to be the container's first process."""
STRANGER = """
import sys, urllib.error, urllib.request
for path in ("/v1/data", "/v1/events", "/v1/snapshot", "/v1/status"):
    try:
        print(urllib.request.urlopen(f"http://{sys.argv[1]}:7480{path}", timeout=10).status)
    except urllib.error.HTTPError as error:
        print(error.code)
"""
ITEMS = [{"key": name, "path": name} for name in ("token", "ca.crt")]
VOLUME = {"name": "raftq-client", "secret": {"secretName": f"{NAME}-auth", "optional": True, "items": ITEMS}}
MOUNT = {"name": "raftq-client", "mountPath": "/etc/raftq-client", "readOnly": True}


class Observed(NamedTuple):
    traffic: Recording
    private: dict[str, str]
    """The texts that nobody else may see, by name."""
    client: str
    backup: str
    """This and `client` are addresses of pods."""
    stranger_statuses: list[str]
    """The responses to a pod of another namespace: for the document, its events, a backup, and the status."""
    careless: list[str]
    """The output of `CARELESS`."""
    diagnosis: list[Object]
    """The findings of `raftq doctor` about TLS."""

    def leaks(self) -> dict[str, list[Flow]]:
        return {name: flows for name, text in self.private.items() if (flows := self.traffic.flows_with(text))}

    def size(self, port: int) -> int:
        return sum(len(stream) for flow, stream in self.traffic.streams.items() if flow.port == port)

    def __str__(self) -> str:
        sizes = " and ".join(f"{self.size(port):,} bytes on port {port}" for port in (RAFT_PORT, HTTP_PORT))
        return f"{sizes}, which contain: {', '.join(self.leaks()) or 'nothing private'}"


def observe(
    access: Access, faults: Faults, image: Image, folder: Path, scheme: str, *values: str, chart: Path = CHART
) -> Observed:
    """Install the chart with these values, and record writes and reads with `scheme`, a failover and a backup."""
    key, value = secrets.token_hex(16), secrets.token_hex(16)
    with namespace("private") as own, namespace("stranger") as other, Release(access, own) as release:
        manual = Manual(own, image, folder)
        stranger = ClientPod(other, image, [])
        release.install(image, *manual.prepare_volume(release), *values, chart=chart)
        client = ClientPod(own, image, [VOLUME], volumeMounts=[MOUNT])
        client_address = client.wait_started()

        def use_both_roles() -> bool:
            """The follower forwards its client's write to the leader."""
            leader = release.wait_settled().name
            services = (f"{NAME}-leader", f"{NAME}-followers")
            reached = [client.python(CLIENT, scheme, service, key, value).strip() for service in services]
            return reached[0] == leader != reached[1]

        with recording(release, faults, folder) as traffic:
            eventually(use_both_roles, "a write through the leader, and one through a follower")
            leader = release.wait_settled()
            faults.kill(own, [leader.name])
            release.wait_elected(leader)
            eventually(use_both_roles, "the same writes after the failover")
            manual.run_job("first-backup")
            careless = client.python(CARELESS, *COMMANDS).splitlines() if scheme == "https" else []

        doctor = run(sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", own, "doctor", "--json")
        diagnosis = [each for each in json.loads(doctor)["findings"] if each["check"] == "TLS"]

        jobs = ("get", "pods", "--selector=job-name=first-backup", "--field-selector=status.phase=Succeeded")
        [backup] = json.loads(release.kubectl(*jobs, "--output=json"))["items"]
        stranger.wait_started()
        statuses = stranger.python(STRANGER, f"{NAME}.{own}").split()
        private = {"key": key, "value": value, "token": release.token}
        if secret := release.generated("secret"):
            private["shared secret"] = secret
    return Observed(traffic, private, client_address, backup["status"]["podIP"], statuses, careless, diagnosis)


def test_default_installation_shows_no_data_and_no_token(
    access: Access, faults: Faults, image: Image, tmp_path: Path, figures: list[str]
) -> None:
    seen = observe(access, faults, image, tmp_path, "https")

    figures.append(f"recorded {seen}")
    assert seen.size(RAFT_PORT) > 0
    assert {seen.client, seen.backup} <= {flow.client for flow in seen.traffic.streams if flow.port == HTTP_PORT}
    assert "shared secret" in seen.private
    assert seen.leaks() == {}
    assert seen.stranger_statuses == ["401", "401", "401", "200"]
    assert seen.careless == ["refused"] * (1 + len(COMMANDS))
    [finding] = seen.diagnosis
    assert "/client " in finding["found"]


@pytest.mark.long
@pytest.mark.needs_image.with_args(images.released, ACCEPTS_PLAIN_TOKENS)
def test_control_finds_the_token_of_careless_clients_in_an_earlier_release(
    access: Access, faults: Faults, extra_image: Image, tmp_path: Path, figures: list[str]
) -> None:
    chart = source_of(ACCEPTS_PLAIN_TOKENS) / "deploy/helm/raftq"
    seen = observe(access, faults, extra_image, tmp_path, "https", chart=chart)

    figures.append(f"control with {ACCEPTS_PLAIN_TOKENS}: recorded {seen}")
    assert seen.careless == ["works"] * (1 + len(COMMANDS))
    assert {flow.client for flow in seen.leaks()["token"]} == {seen.client}


@pytest.mark.long
def test_control_finds_the_data_and_the_token_without_encryption(
    access: Access, faults: Faults, image: Image, tmp_path: Path, figures: list[str]
) -> None:
    seen = observe(access, faults, image, tmp_path, "http", "--set=tls.enabled=false,peers.authentication=none")

    figures.append(f"control without encryption: recorded {seen}")
    leaks = seen.leaks()
    assert leaks.keys() == {"key", "value", "token"}
    directions = {(flow.port, flow.is_to_agent) for flow in leaks["value"]}
    assert directions >= {(RAFT_PORT, True), (HTTP_PORT, True), (HTTP_PORT, False)}  # the first is masked
    assert {seen.client, seen.backup} <= {flow.client for flow in leaks["value"]}
