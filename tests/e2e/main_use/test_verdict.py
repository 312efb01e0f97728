"""With `leaderPorts`, no display contradicts a client in the two mistakes that a new user is most likely to make."""

import json
import os
import re
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from raftq_k8s.controllers.handover.listeners import STARTUP_S
from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import CHART, Access, Image, helm
from tests.support.cluster.raftq_release import BY_LABEL, NAME, Release, namespace
from tests.support.waiting import Unanswered, eventually

pytestmark = pytest.mark.long

PORT = 8080
SERVER = """
import http.server, os, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
time.sleep(float(sys.argv[3]))
http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    with namespace("verdict") as name, Release(access, name) as release:
        yield release


def install(release: Release, image: Image, address: str = "", port: int = PORT, delay_s: int = 0, **fields) -> None:
    """Install a server that listens after `delay_s`, without waiting for it. `fields` are those of its container."""
    command = ["python3", "-c", SERVER, address, str(port), str(delay_s)]
    fields["securityContext"] = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    containers = json.dumps([{"name": "web", "image": image.name, "command": command, **fields}])
    values = (f"--set-json=leaderPorts=[{PORT}]", f"--set-json=extraContainers={containers}")
    helm("install", NAME, CHART, "--namespace", release.namespace, *image.settings, *values)


def is_answered(release: Release) -> bool:
    try:
        return release.access.ask(release.services[BY_LABEL]._replace(port=PORT), "GET", "/").status == 200
    except Unanswered:
        return False


def raftq(release: Release, *arguments: str) -> str:
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", release.namespace, *arguments]
    own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")} | {"COLUMNS": "200"}
    done = processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)
    print(done.stdout, done.stderr)
    return done.stdout


def read_from_leader(release: Release, path: str) -> str:
    if (leader := release.leading()) is None:
        raise Unanswered("there is no leader")
    return release.access.ask(release.place(release.pods[leader.name]), "GET", path).body.decode()


def wait_for_verdict(release: Release, pattern: str) -> None:
    """Wait until the Overview's metric has this verdict. The web UI, `status` and `doctor` must then have it too."""
    metric = rf'(?m)^raftq_traffic_state.*text="{pattern}'
    eventually(lambda: re.search(metric, read_from_leader(release, "/metrics")), pattern, timeouts.RECOVERY_S)
    event = json.loads(read_from_leader(release, "/ui/events?once=1").partition("data: ")[2])
    for output in (event["traffic"]["headline"], raftq(release, "status"), raftq(release, "doctor")):
        assert re.match(pattern, output.strip())


@pytest.mark.parametrize(
    ("address", "port", "hint"), [("127.0.0.1", PORT, "localhost"), ("", 9090, "nothing")], ids=["localhost", "port"]
)
def test_port_without_a_listener_is_named(release: Release, image: Image, address: str, port: int, hint: str) -> None:
    install(release, image, address, port)
    leader = release.wait_settled()
    wait_for_verdict(release, rf"Traffic is routed to the leader {leader.name}, (?=.*{hint}).*{PORT}")
    findings = json.loads(raftq(release, "doctor", "--json"))["findings"]
    assert [each["state"] for each in findings if each["check"] == "ports"] == ["warning"]
    assert not is_answered(release)
    assert release.leading() == leader


def test_unready_leader_that_answers_is_only_called_unready(release: Release, image: Image) -> None:
    install(release, image, readinessProbe={"httpGet": {"path": "/a-typo", "port": PORT}, "periodSeconds": 1})
    eventually(lambda: is_answered(release), "an answer", timeouts.RECOVERY_S)
    wait_for_verdict(release, r"The leader raftq-\d is not ready")
    assert all(is_answered(release) for _ in range(10))


def test_first_start_and_rollout_without_a_probe_raise_no_warning(release: Release, image: Image) -> None:
    """Without a probe, each pod is Ready for 8 seconds before its application listens."""

    def start_and_restart() -> None:
        release.wait_settled()
        time.sleep(STARTUP_S)
        release.restart()
        time.sleep(STARTUP_S)

    install(release, image, delay_s=8)
    reports = []
    with ThreadPoolExecutor() as threads:
        changing = threads.submit(start_and_restart)
        while not changing.done():
            for pod in release.pods.values():
                with suppress(Unanswered):
                    reports.append(release.json(release.place(pod), "/v1/status")["health"]["ports"])
            time.sleep(0.2)
        changing.result()
    assert {tuple(each["silent"]) for each in reports if each} == {()}
    wait_for_verdict(release, r"Traffic reaches the leader raftq-\d")
    findings = json.loads(raftq(release, "doctor", "--json"))["findings"]
    assert [each for each in findings if each["check"] in ("ports", "proxy")] == []
