"""`raftq doctor` names the values in the Secret NAME-auth that the agents refuse."""

from copy import replace
from unittest.mock import AsyncMock, Mock

import pytest

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.suggestions import KubeContext, select
from raftq_k8s.cli.doctor import command
from raftq_k8s.cli.doctor.credentials import check_credentials, check_secret
from raftq_k8s.cli.doctor.installation.diagnosis import Diagnosis
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.objects import Pod
from tests.support.authorities import in_secret, make_ca
from tests.support.kube.fake_kube_api import FakeKubeApi

USABLE = {"secret": "sixteen-characters", "token": "t", **in_secret(make_ca("company", rsa_bits=2048))}
WRONG_KEY = {"ca.key": make_ca("other").key_pem.decode()}
VARIABLES = {
    "RAFTQ_AUTH_SECRET": "/etc/raftq/auth",
    "RAFTQ_HTTP_TLS_CERT": "/data/raftq.tls.pem",
    "RAFTQ_ADMIN_TOKEN_FILE": "/data/raftq.admin-token",
}
CASES = pytest.mark.parametrize(
    ("changes", "checks"),
    [
        pytest.param({}, [], id="usable"),
        pytest.param({"ca.crt": "", "ca.key": "", "token": ""}, [], id="about to be restored"),
        pytest.param({"metrics-token": "\ufeff"}, [], id="unused token"),
        pytest.param({"admin-token": "\ufeff"}, ["credentials"], id="token"),
        pytest.param({"read-token": "r"}, [], id="usable read token"),
        pytest.param({"read-token": "\ufeff"}, ["credentials"], id="unusable read token"),
        pytest.param({"read-token": "r\nt"}, ["credentials"], id="API token as the read token"),
        pytest.param({"secret": "short"} | WRONG_KEY, ["credentials", "certificates"], id="secret and CA"),
        pytest.param(in_secret(make_ca("expired", years=(2020, 2021))), ["certificates"], id="expired CA"),
    ],
)


def agent_pod(variables):
    container = {"name": "agent", "env": [{"name": name, "value": value} for name, value in variables.items()]}
    metadata = {"name": "raftq-0", "uid": "uid", "resourceVersion": "1"}
    return go_json.convert({"metadata": metadata, "spec": {"containers": [container]}}, Pod)


def errors(findings):
    assert all(each.state is Severity.ERROR for each in findings)
    return [each.check for each in findings]


@pytest.fixture
async def api():
    async with FakeKubeApi() as fake:
        yield fake


@pytest.fixture
async def client(api):
    client = KubeClient(KubeClientConfig(api.url, "test"))
    yield client
    await client.close()


@CASES
async def test_secret_is_checked_with_a_kubeconfig(api, client, changes, checks):
    api.create_secret("raftq-auth", **USABLE | changes)
    assert errors(await check_secret(client, [agent_pod(VARIABLES)])) == checks


@CASES
async def test_mount_is_checked_in_the_pod(planned, tmp_path, changes, checks):
    for key, value in (USABLE | changes).items():
        (tmp_path / key).write_text(value)
    files = {"http_tls_cert": f"{tmp_path}/raftq.tls.pem", "admin_token_file": f"{tmp_path}/raftq.admin-token"}
    config = replace(planned.config, auth_secret=str(tmp_path), **files)
    assert errors(await check_credentials(planned._replace(config=config), None)) == checks


async def test_ca_is_ignored_if_the_agents_have_a_certificate_of_their_own(api, client):
    api.create_secret("raftq-auth", **USABLE | WRONG_KEY)
    assert await check_secret(client, [agent_pod(VARIABLES | {"RAFTQ_HTTP_TLS_CERT": "/tls/tls.crt"})]) == []


async def test_check_is_skipped_without_the_permission_to_read_the_secret(api, client):
    api.refuse = lambda request: 403
    assert [each.state for each in await check_secret(client, [agent_pod(VARIABLES)])] == [Severity.SKIPPED]


async def test_refused_value_is_reported_when_no_agent_runs(api, client, monkeypatch):
    api.create_secret("other", **USABLE | WRONG_KEY)
    down = Diagnosis((Finding.error("start", "raftq-0: does not start"),), has_agents=False)
    monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=down))
    monkeypatch.setattr(command, "_check_backups", AsyncMock(return_value=[]))
    pods = [agent_pod(VARIABLES | {"RAFTQ_AUTH_SECRET_NAME": "other"})]
    select(KubeContext(remote=Mock(api=client, pods=pods, wait_for=lambda work: work)))
    assert errors((await command.examine(None, None, ())).findings) == ["start", "certificates"]
