"""Commands reach a Helm release that accepts only TLS, requires a token for reads, and has an admin token."""

import asyncio
import json
import re
import socket
import tarfile
import threading
from base64 import b64encode
from contextlib import ExitStack
from copy import replace
from types import SimpleNamespace

import aiohttp
import pytest

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.cli.app import run
from raftq_k8s.cli.common.client_options import make_client, open_cluster
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions
from raftq_k8s.cli.remote import release_tls
from raftq_k8s.cli.remote.release_tls import ReleaseTls, of_whole_release
from raftq_k8s.cli.remote.release_tokens import ServiceAccountTokens, find_token_keys
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.resources import SECRETS
from raftq_k8s.kube.verbs import KubeApi
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.elections import ElectionStatus
from raftq_k8s.storage.volume import MemoryVolume
from tests.support import fake_time
from tests.support.agents.http_tls import HttpCertificate
from tests.support.api.fake_raftq import fake_operator
from tests.support.api.features import api_with_features
from tests.support.cli.fake_pods_api import FakePodsApi, kubeconfig, pod

NAME = "raftq.shop.svc"
TLS = {"RAFTQ_HTTP_TLS_CERT": "/etc/raftq/http-tls/tls.crt"}
ADMIN = {"RAFTQ_ADMIN_TOKEN_FILE": "/data/raftq.admin-token"}
JOBS = ElectionStatus("team", "jobs", "jobs-a", True, 1, None, (), 10_000, None)


class TwoElections(Elections):
    def list(self, namespace=None):
        return tuple(each for each in (JOBS, replace(JOBS, namespace="other")) if namespace in (None, each.namespace))


async def verify_namespace(token):
    return token.split(".")[1]


async def start_agent(folder, certificate):
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("raftq-0")))
    await node.dispatch("serviceStarted", {"node": {"id": "raftq-0", "time": 1}})
    for name in ("token", "admin-token"):
        (folder / name).write_text(f"the-{name}")
    auth = Authorizer("127.0.0.1", folder / "token", admin_token_file=folder / "admin-token", protect_reads=True)
    pods = fake_operator()
    pods.tokens = SimpleNamespace(verify_namespace=verify_namespace)
    tls = certificate.load(server_name=NAME, only=True)
    parts = AgentParts(operator=pods, http_tls=tls)
    http = api_with_features(node, "127.0.0.1", 0, auth=auth, parts=parts, elections=TwoElections(node, 1000.0))
    await http.start()
    while node.get_leader() is None:
        await node.next_leadership(node.leadership())
    return node, http


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hardened")
    certificate = HttpCertificate(folder, [NAME])
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        node, http = asyncio.run_coroutine_threadsafe(start_agent(folder, certificate), loop).result(30)
        yield SimpleNamespace(port=http.port, folder=folder, certificate=certificate)
        for stop in (http.close, node.destroy):
            asyncio.run_coroutine_threadsafe(stop(), loop).result(30)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.fixture(autouse=True)
def empty_environment(monkeypatch):
    for name in ("RAFTQ_SERVER", "RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE"):
        monkeypatch.setenv(name, "")


@pytest.fixture
def api(agent, monkeypatch, tmp_path):
    """Yield the Kubernetes API of an administrator, whose kubeconfig context has the namespace `team`."""
    api = FakePodsApi(agent.port)
    api.pods = [pod(f"raftq-{number}", env=TLS | ADMIN) for number in range(2)]
    api.secret = {"data": {name: b64encode(f"the-{name}".encode()).decode() for name in ("token", "admin-token")}}
    (tmp_path / "kubeconfig").write_text(kubeconfig(api.port, {"token": "mine"}, namespace="team"))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    yield api
    api.stop()


@pytest.fixture
def team(api):
    """Return the Kubernetes API of an account with the chart's Role for the CLI, and `edit` in the namespace `team`."""
    api.allowed, api.secret, api.account_namespaces = {("get", "proxy")}, None, {"team"}
    api.proxy_names = {f"{scheme}raftq-{number}:7480" for scheme in ("", "https:") for number in range(2)}
    return api


def listed_namespaces(capsys, *options):
    assert run(["-n", "shop", "elections", "--json", *options]) == 0
    return [each["namespace"] for each in json.loads(capsys.readouterr().out)["elections"]]


def test_administrator_needs_no_option(api, monkeypatch):
    monkeypatch.setenv("RAFTQ_CA_FILE", "/of/another/cluster")
    monkeypatch.setenv("RAFTQ_ADMIN_TOKEN_FILE", "/of/another/cluster")
    assert run(["-n", "shop", "resume"]) == 0
    assert run(["-n", "shop", "status", "--server", "raftq-1"]) == 0


@pytest.fixture
def connect(api):
    """Yield a function that connects to the agents through the kubeconfig."""

    def connect():
        remote = open_cluster(ClusterOptions(namespace="shop"), None)
        stack.callback(remote.disconnect)
        return remote

    with ExitStack() as stack:
        yield connect


async def test_timeouts_allow_for_a_distant_api_server(api, connect, monkeypatch):
    api.delays_s[""] = 0.1
    remote = connect()
    monkeypatch.setattr("raftq_k8s.client.http._CONNECT_TIMEOUT_S", 0.01)
    api.delays_s[""] = 0.02  # longer than each timeout, and far within the allowance on a busy machine too
    async with make_client(remote.servers, None, 0.01, remote=remote) as client:
        assert await client.get("missing") is None


async def test_api_server_has_the_whole_timeout_to_respond_after_slow_handshakes(api, monkeypatch):
    connect = aiohttp.TCPConnector.connect

    async def connect_slowly(*arguments, **options):
        await asyncio.sleep(0.5)
        return await connect(*arguments, **options)

    monkeypatch.setattr(aiohttp.TCPConnector, "connect", connect_slowly)
    monkeypatch.setattr("raftq_k8s.cli.kubeconfig.client._TIMEOUT_S", 0.99)
    api.delays_s[""] = 0.5
    async with RemoteClient(ClusterOptions(namespace="shop")) as client:
        assert (await client.get(SECRETS, "raftq-auth")).data


def test_agents_report_their_tls_settings_through_a_distant_api_server(api, connect, monkeypatch):
    monkeypatch.setattr(release_tls, "_TIMEOUT_S", 0.01)
    api.delays_s = {"/pods": 0.2, "reviews": 0.2, "/portforward": 0.02}
    assert connect().has_ca


def test_timeouts_allow_for_a_slow_kubelet(api, connect):
    api.delays_s["/portforward"] = 0.2
    assert connect().setup_s >= 0.2


def test_unreachable_pods_do_not_extend_the_timeouts(api, connect):
    api.pods = [pod("raftq-0")]
    api.unreachable.add("raftq-0")
    remote = connect()
    with socket.create_connection(remote.local_address("raftq-0", 5432)) as client:
        assert client.recv(1) == b""
    assert remote.api.quickest_opening_s is None


def test_certificate_is_verified_through_the_forwarded_port(api, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("raftq_k8s.cli.doctor.command.HTTP_TIMEOUT_S", 1.0)
    other = HttpCertificate(tmp_path / "other")
    assert run(["-n", "shop", "doctor", "--json", "--ca-file", str(other.ca)]) == 1
    assert "--ca-file" in json.loads(capsys.readouterr().out)["findings"][-1]["found"]


def test_pod_that_cannot_be_reached_makes_way_for_the_next(api):
    api.unreachable = {"raftq-0"}
    assert run(["-n", "shop", "resume"]) == 0


def test_token_is_not_sent_if_no_agent_reports_its_tls_settings(api, capsys):
    api.unreachable = {"raftq-0", "raftq-1"}
    assert run(["-n", "shop", "resume"]) == 3
    assert re.search("raftq-0.*500.*raftq --namespace shop doctor", capsys.readouterr().err)
    assert len(api.connections) == 2


def test_administrator_sees_all_elections_or_those_of_one_namespace(api, capsys):
    assert listed_namespaces(capsys) == ["team", "other"]
    assert listed_namespaces(capsys, "--in", " Other") == ["other"]
    assert api.token_requests == []


def test_team_sees_the_elections_of_its_namespace_at_the_leader(team, capsys):
    team.redirects = {"raftq-0": "https://raftq-1.raftq-headless.shop.svc:7480"}
    team.pods[1]["status"]["conditions"] = []
    assert listed_namespaces(capsys, "--server", "raftq-0") == ["team"]
    assert team.token_requests == [{"audiences": ["raftq"], "expirationSeconds": 600}]


def test_account_that_may_forward_ports_but_not_read_the_secret_sees_its_namespace(api, capsys):
    api.secret, api.account_namespaces = None, {"other"}
    assert listed_namespaces(capsys, "--in", "other") == ["other"]


@pytest.mark.parametrize(
    ("command", "named"),
    [
        (["elections", "--in", "other"], "other.*serviceaccounts/token"),
        (["data", "get"], "https://raftq-0:7480.*API token.*pods/portforward.*Secret"),
        (["pause", "why"], "https://raftq-0:7480.*pods/portforward.*Secret"),
    ],
)
def test_team_is_told_what_is_missing(team, capsys, command, named):
    assert run(["-n", "shop", *command]) == 1
    assert re.search(named, capsys.readouterr().err)


def test_team_gets_the_status_from_the_pods_metadata(team, capsys):
    team.pods[1]["metadata"]["labels"]["role"] = "leader"
    assert run(["-n", "shop", "status", "--json"]) == 0
    shown = capsys.readouterr()
    assert json.loads(shown.out)["leader"] == "raftq-1"
    assert "metadata" in shown.err


def test_doctor_tells_a_team_as_much_as_an_account_that_may_only_view(team, capsys):
    team.pods[1]["metadata"]["labels"]["role"] = "leader"

    def examine():
        code = run(["-n", "shop", "doctor", "--json"])
        shown = capsys.readouterr().out
        assert "kubectl --namespace shop exec" in shown
        found = json.loads(shown)
        return code, [(each["check"], each["state"]) for each in found.pop("findings")], found

    with_proxy = examine()
    team.allowed = set()
    assert with_proxy == examine()
    assert with_proxy[0] == 0


def test_role_without_the_https_names_is_reported(team, capsys):
    team.proxy_names = {"raftq-0:7480", "raftq-1:7480"}
    assert run(["-n", "shop", "elections"]) == 1
    assert re.search("pods/proxy.*https:raftq-0:7480", capsys.readouterr().err)


def test_command_in_the_pod_takes_the_settings_of_its_agent(agent, monkeypatch):
    monkeypatch.setenv("RAFTQ_SERVER", f"127.0.0.1:{agent.port}")
    monkeypatch.setenv("RAFTQ_HTTP_TLS_CERT", str(agent.certificate.certificate))
    monkeypatch.setenv("RAFTQ_HTTP_TLS_CA", str(agent.certificate.ca))
    monkeypatch.setenv("RAFTQ_HTTP_TLS_SERVER_NAME", NAME)
    monkeypatch.setenv("RAFTQ_TOKEN_FILE", str(agent.folder / "token"))
    assert run(["resume"]) == 1
    monkeypatch.setenv("RAFTQ_ADMIN_TOKEN_FILE", str(agent.folder / "admin-token"))
    assert run(["resume"]) == 0


def test_plain_request_is_told_to_use_https_rather_than_a_token(agent, capsys):
    assert run(["status", "--server", f"http://127.0.0.1:{agent.port}"]) == 1
    error = capsys.readouterr().err
    assert "https://" in error
    assert "--token-file" not in error


def test_missing_ca_file_is_a_usage_error(agent, capsys, tmp_path):
    assert run(["status", "--server", f"https://localhost:{agent.port}", "--ca-file", str(tmp_path / "none")]) == 2
    assert re.search(f"--ca-file.*{tmp_path}", capsys.readouterr().err)


def test_bench_explains_a_rejected_certificate(agent, capsys):
    assert run(["bench", "--server", f"https://localhost:{agent.port}", "--ca-file", str(agent.certificate.ca)]) == 3
    assert "name localhost" in capsys.readouterr().err


def decoded(*pods):
    return [go_json.convert(each, Pod) for each in pods]


def test_rollout_that_enables_tls_is_reached_without_it_unless_an_agent_requires_it():
    pods = decoded(pod("raftq-0"), pod("raftq-1", env=TLS))
    assert not of_whole_release(ReleaseTls(enabled=True), pods).enabled
    assert of_whole_release(ReleaseTls(enabled=True, only=True), pods).enabled
    assert of_whole_release(ReleaseTls(enabled=True), pods[1:]).enabled


def test_admin_token_is_found_if_its_copy_is_outside_of_the_volume():
    pods = decoded(pod("raftq-0", env={"RAFTQ_ADMIN_TOKEN_FILE": "/run/raftq/raftq.admin-token"}))
    assert [each.key for each in find_token_keys(pods)] == ["admin-token", "token"]


def test_admin_token_is_used_only_once_every_agent_accepts_it():
    pods = decoded(pod("raftq-0", env=ADMIN), pod("raftq-1"))
    assert [each.key for each in find_token_keys(pods)] == ["token"]
    assert [each.key for each in find_token_keys(pods[:1])] == ["admin-token", "token"]


async def test_service_account_token_is_renewed_before_it_expires():
    issued = iter(("first", "second"))

    class Issuer(KubeApi):
        async def call(self, request, decode):
            return decode(b'{"status": {"token": "%s"}}' % next(issued).encode())

    tokens = ServiceAccountTokens(Issuer("shop"))
    assert [await tokens.get("team", now_s) for now_s in (0, 299, 301)] == ["first", "first", "second"]


def files_in(archive):
    with tarfile.open(archive) as opened:
        return {name.partition("/")[2] for name in opened.getnames()}


def test_report_is_written_if_no_agent_reports_its_tls_settings(api, tmp_path, monkeypatch):
    monkeypatch.setattr("raftq_k8s.cli.doctor.command.HTTP_TIMEOUT_S", 0.2)
    monkeypatch.setattr("raftq_k8s.cli.report._TIMEOUT_S", 0.2)
    api.pods, api.unreachable = [pod("raftq-0", env={"RAFTQ_CONFIG": "/etc/raftq/settings"})], {"raftq-0"}
    assert run(["-n", "shop", "report", str(tmp_path / "report.tar.gz")]) == 3
    assert files_in(tmp_path / "report.tar.gz") == {"README.txt", "doctor.txt"}


def test_report_of_a_namespace_without_pods_asks_no_agent_on_this_machine(api, tmp_path, monkeypatch):
    for module in ("doctor.command", "report"):
        monkeypatch.delattr(f"raftq_k8s.cli.{module}.make_client")
    api.pods = []
    assert run(["-n", "shop", "report", str(tmp_path / "report.tar.gz")]) == 3
    assert files_in(tmp_path / "report.tar.gz") == {"README.txt", "doctor.txt"}


@pytest.mark.parametrize(
    ("delay_s", "second", "is_enabled"),
    [
        (0.5, ReleaseTls(), False),
        (0.5, ReleaseTls(enabled=True), True),
        (0.5, "no response", True),
        (8, ReleaseTls(), True),
    ],
    ids=["without TLS", "with TLS", "down", "too late"],
)
def test_tls_is_used_only_if_every_responding_agent_serves_it(monkeypatch, delay_s, second, is_enabled):
    async def ask(http, name, listen, timeout_s):
        if name == "raftq-0":
            return ReleaseTls(enabled=True)
        await asyncio.sleep(delay_s)
        return second

    monkeypatch.setattr(release_tls, "_ask", ask)
    pods = [pod(f"raftq-{number}", env={"RAFTQ_CONFIG": "/etc/raftq/settings"}) for number in range(2)]
    assert fake_time.run(release_tls.read_release_tls(decoded(*pods), None)).enabled == is_enabled
