"""Every reader of a token file finds the same tokens, whichever editor wrote the file."""

from hashlib import sha256

import pytest

from raftq_k8s.agent import startup_tasks
from raftq_k8s.api import auth
from raftq_k8s.api.server import HttpApi
from raftq_k8s.cli.kubeconfig.credentials import UserCredentials
from raftq_k8s.cli.kubeconfig.kubeconfig import Cluster, ClusterAccess, User
from raftq_k8s.cli.report import find_secrets
from raftq_k8s.client import Client, Unauthorized
from raftq_k8s.client.http import BearerToken
from raftq_k8s.kube import client
from raftq_k8s.kube.errors import KubeconfigUnusable
from raftq_k8s.util.agent_address import authorization
from tests.support.api.fake_raftq import FakeRaftq

FIRST, SECOND = "the-first-token", "the-second-token"


@pytest.fixture(params=["\n", "\r\n", "\r"], ids=["LF", "CRLF", "CR"])
def ending(request):
    return request.param


@pytest.fixture(params=["utf-8", "utf-8-sig", "utf-16"])
def encoding(request):
    return request.param


def test_agents_accept_all_lines_and_clients_send_the_first(tmp_path, ending, encoding):
    file = tmp_path / "token"
    whole = [f"{FIRST}{ending}{SECOND}{last}".encode(encoding) for last in (ending, "")]
    concatenated = f"{FIRST}{ending}".encode(encoding) + SECOND.encode(encoding)
    for content in (*whole, concatenated):
        file.write_bytes(content)
        assert auth._read_digests(file) == tuple(sha256(each.encode()).digest() for each in (FIRST, SECOND))
        assert startup_tasks._read_tokens(file) == [FIRST, SECOND]
        assert find_secrets(file) >= {FIRST, SECOND}
        assert BearerToken(file).headers() == {"Authorization": f"Bearer {FIRST}"}  # client, command and proxy
        assert authorization(file) == {"Authorization": f"Bearer {FIRST}"}  # wrappers


@pytest.mark.parametrize("token", ["green kettle on the third shelf", "t\u00f6ken", "tab\tinside"])
async def test_agent_accepts_what_a_client_reads_from_the_same_file(tmp_path, token):
    file = tmp_path / "token"
    file.write_bytes(f"\n \u00a0\n\u200b {token}\u00a0\n{SECOND}".encode())
    assert authorization(file) == BearerToken(file).headers() == {"Authorization": f"Bearer {token}"}
    api = HttpApi(FakeRaftq(), "127.0.0.1", 0, auth=auth.Authorizer("127.0.0.1", file))
    await api.start()
    try:
        await Client(f"127.0.0.1:{api.port}", token=file).put("colour", "blue")
        with pytest.raises(Unauthorized):
            await Client(f"127.0.0.1:{api.port}", token=token[:3]).put("colour", "blue")
    finally:
        await api.close()


def test_variable_with_the_contents_of_a_file_gives_the_first_token(monkeypatch, ending):
    monkeypatch.setenv("RAFTQ_TOKEN", f"\ufeff{FIRST}{ending}{SECOND}{ending}")
    assert authorization(None) == {"Authorization": f"Bearer {FIRST}"}


async def kubernetes_authorization(file):
    credentials = UserCredentials(ClusterAccess(Cluster(insecure_skip_tls_verify=True), User(token_file=str(file)), ""))
    return dict((await credentials.identify()).headers)["Authorization"]


async def test_kubernetes_token_is_read(tmp_path, ending, encoding, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    file = tmp_path / "token"
    file.write_bytes(f"{FIRST}{ending}".encode(encoding))
    assert client._token(file).get() == FIRST
    assert await kubernetes_authorization(file) == f"Bearer {FIRST}"


async def test_kubernetes_token_that_is_not_text_is_an_error_in_the_kubeconfig(tmp_path):
    (tmp_path / "token").write_bytes(b"\xff\xff\xff")
    with pytest.raises(KubeconfigUnusable, match="UTF-8"):
        await kubernetes_authorization(tmp_path / "token")
