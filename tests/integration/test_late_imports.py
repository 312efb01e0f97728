"""After their start, an agent, a proxy and the wrapper import nothing on the thread that must stay responsive.

An import delays heartbeats, and fails if no file descriptor is free. These tests start new interpreters, because a fork
would already have every module.
"""

import asyncio
import contextlib
import json
import resource
import signal
import socket
import subprocess
import sys
from base64 import b64decode

import pytest

from raftq_k8s.agent.features import OPERATIONS
from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from raftq_k8s.client import Client
from raftq_k8s.controllers import generated_ca
from tests.support import processes
from tests.support.agents.http_tls import HttpCertificate
from tests.support.agents.labelled_cluster import create_pods
from tests.support.agents.malformed_input import send_malformed
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.api.malformed_requests import MalformedRequests
from tests.support.api.route_walk import FEATURES, walk
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.signed_tokens import CURVE, RSA, public, signed
from tests.support.paths import REPOSITORY
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the wrapper needs Linux")]

RECORDER = REPOSITORY / "tests/support/agents/import_recorder"
ENCODINGS = ("utf-8-sig", "utf-16", "utf-16-be", "utf-16-le", "utf-32", "utf-32-be", "utf-32-le")
DISRUPTIVE = {"POST /v1/drain", "POST /v1/recover", "POST /v1/pause", "POST /v1/transfer"}
COPIES = {
    "peer-secret-file": "raftq.secret",
    "token-file": "raftq.token",
    "http-tls-cert": "raftq.tls.pem",
    "http-tls-key": "raftq.tls.pem",
    "http-tls-ca": "raftq.ca.crt",
}


class Imports:
    """What the processes that run with `prefix` have imported on their main threads."""

    def __init__(self, folder):
        self._file = folder / "imports"
        self.prefix = ["env", f"RECORDED_IMPORTS={self._file}", f"PYTHONPATH={RECORDER}"]

    def end_start(self):
        assert "json" in self._file.read_text().split()  # the recorder works
        self._file.write_text("")

    def since_start(self):
        return set(self._file.read_text().split())


@contextlib.asynccontextmanager
async def recorded_command(imports, log, *arguments):
    command = [*imports.prefix, sys.executable, "-m", "raftq_k8s.cli.main", *map(str, arguments)]
    with log.open("w") as file:
        process = await processes.create_subprocess_exec(*command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


def mount(folder, values):
    """Write a Secret's files, as the kubelet does."""
    folder.mkdir(exist_ok=True)
    for key, value in values.items():
        (folder / "next").write_bytes(value)
        (folder / "next").replace(folder / key)


async def send_every_kind_of_request(agent, token):
    routes = set(map(" ".join, OPERATIONS)) - DISRUPTIVE
    await walk([agent.url], routes, {"Authorization": f"Bearer {token}", "Accept-Encoding": "gzip"})
    await walk([agent.url], DISRUPTIVE, {})
    await send_valid_and_malformed(agent.http_port, "http://xn--bcher-kva.example/v1/status")
    for encoding in ENCODINGS:
        body, headers = json.dumps("é").encode(encoding), {"Authorization": f"Bearer {token}"}
        await agent.request("PUT", "/v1/data/text", body, headers=headers)
    for pod_token in (signed(), signed(CURVE, "curve", "ES256"), signed(exp=1), signed(CURVE, "rsa", "ES256")):
        await agent.request("POST", "/v1/elections/jobs/join", b"{}", headers={"Authorization": f"Bearer {pod_token}"})


@pytest.mark.parametrize("features", [(), FEATURES], ids=["routing", "optional features"])
async def test_agent_imports_nothing_for_requests_a_rotation_and_a_failover(tmp_path, features):
    imports = Imports(tmp_path)
    arguments = ("--namespace", "shop", "--auth-secret", str(tmp_path / "mount"), "--log-format", "json", *features)
    cluster = PatientCluster(tmp_path, arguments=arguments)
    async with FakeKubeApi() as kube:
        kube.token_keys = [public(RSA, "rsa"), public(CURVE, "curve")]
        kube.create_secret("raftq-auth")
        create_pods(kube, cluster)
        for agent in cluster.agents:
            agent.command_prefix[:0] = imports.prefix
            agent.arguments += [f"--{option}={agent.data / name}" for option, name in COPIES.items()]
        async with cluster:
            await cluster.all_ready()
            imports.end_start()

            values = {key: b64decode(value) for key, value in kube.secrets["raftq-auth"]["data"].items()}
            token = values["token"].decode().strip()
            await asyncio.gather(*(send_every_kind_of_request(agent, token) for agent in cluster.agents))

            values |= {key: values[key].strip() + b"\n" + key.encode() * 8 for key in ("secret", "token")}
            values |= generated_ca.generate()
            mount(tmp_path / "mount", values)
            copies = [agent.data / "raftq.ca.crt" for agent in cluster.agents]
            await until(lambda: all(each.read_bytes() == values["ca.crt"] for each in copies), "the rotation")
            urls = [f"https://localhost:{agent.http_port}" for agent in cluster.agents]
            async with Client(urls, token="token" * 8, ca_pem=values["ca.crt"].decode(), timeout_s=60.0) as client:
                await until(lambda: accepts(client), "the new token and certificate")
                await client.transfer_leadership()
                kube.end_watches(500)
                await (await cluster.leader()).kill()
                async with client.session() as session:  # a plain write to the killed leader has an unknown outcome
                    await session.put("after", "the failover")
            await next(agent for agent in cluster.agents if agent.running).stop(within_s=5.0)
    assert imports.since_start() == set()


async def accepts(client):
    with contextlib.suppress(Exception):
        return await client.put("rotated", True)


async def test_agent_without_a_free_descriptor_logs_a_traceback(tmp_path):
    program = f"""
import logging, resource, sys
import raftq_k8s.agent.main as agent
from raftq_k8s.cli.main import main

def fail(arguments):
    agent.process.configure_logging("raftq-0", "json", "info")
    resource.setrlimit({resource.RLIMIT_NOFILE}, (3, 3))
    try:
        "é" + arguments.apend
    except AttributeError:
        logging.exception("failed")

agent.main = fail
sys.argv[1:] = ["agent"]
main()
"""
    ended = await asyncio.to_thread(processes.run, [sys.executable, "-c", program], capture_output=True, text=True)
    assert "AttributeError" in json.loads(ended.stderr)["exc_info"]


@pytest.fixture
async def secured(tmp_path):
    """Three agents with TLS and a token, and the options with which a command reaches them by a host name."""
    token = tmp_path / "token"
    token.write_text("t" * 32)
    certificate = HttpCertificate(tmp_path / "tls")
    arguments = ("--profile", "fast", "--token-file", str(token), *certificate.arguments())
    async with PatientCluster(tmp_path, arguments=arguments) as cluster:
        await cluster.all_ready()
        (tmp_path / "own-token").write_text("t" * 32)
        servers = [f"--server=https://localhost:{agent.http_port}" for agent in cluster.agents]
        yield cluster, (*servers, f"--token-file={tmp_path / 'own-token'}", f"--ca-file={certificate.ca}")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


async def send_valid_and_malformed(port, path):
    await send_malformed(port, lambda: [f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()], 1)
    await send_malformed(port, MalformedRequests(1).conversation, 60)


async def rotate_and_fail_over(cluster, folder):
    (folder / "own-token").write_text("t" * 32, "utf-16")
    await (await cluster.leader()).kill()
    await cluster.leader()


@pytest.mark.parametrize(
    "options", [pytest.param((), marks=pytest.mark.long), ("--close-after=1",)], ids=["plain", "sidecar"]
)
async def test_proxy_imports_nothing_for_connections_and_a_failover(tmp_path, secured, options):
    cluster, access = secured
    imports, log = Imports(tmp_path), tmp_path / "proxy.log"
    entry, target, metrics = free_ports(3)
    ports = (f"--listen={HOST}:{entry}", f"--port={target}", f"--metrics-listen={HOST}:{metrics}")

    async def is_forwarded():
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection(HOST, entry)
            with contextlib.closing(writer):
                return await reader.read(5) == b"hello"

    async with recorded_command(imports, log, "proxy", "--json", *ports, *options, *access) as proxy:
        await until(lambda: "listening" in log.read_text(), "the proxy's start")
        imports.end_start()
        await is_forwarded()  # nothing listens yet
        with contextlib.closing(await asyncio.start_server(lambda _, writer: writer.write(b"hello"), HOST, target)):
            await until(is_forwarded, "a forwarded connection")
            await send_valid_and_malformed(metrics, "/metrics")
            await rotate_and_fail_over(cluster, tmp_path)
            await until(is_forwarded, "a connection to the next leader")
        proxy.terminate()
        assert await proxy.wait() == 0
    assert imports.since_start() == set()


async def test_wrapper_imports_nothing_for_its_program_and_a_failover(tmp_path, secured):
    cluster, access = secured
    imports, log = Imports(tmp_path), tmp_path / "wrapper.log"
    (readiness,) = free_ports(1)
    options = ("--election=jobs", "--lease=5", f"--readiness-port={readiness}", "--health-check=https://localhost:1/")
    for agent in cluster.agents:
        agent.process.send_signal(signal.SIGSTOP)
    async with recorded_command(
        imports, log, "run", *options, *access, "--", "sh", "-c", "echo runs; exec sleep 99"
    ) as run:
        await until(lambda: is_listening(readiness), "the wrapper's start")
        imports.end_start()
        for agent in cluster.agents:
            agent.process.send_signal(signal.SIGCONT)
        await until(lambda: "runs\n" in log.read_text(), "the program")
        await send_valid_and_malformed(readiness, "/")
        await rotate_and_fail_over(cluster, tmp_path)
        run.terminate()
        await run.wait()
    assert imports.since_start() == set()
