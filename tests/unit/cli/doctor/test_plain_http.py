"""`raftq doctor` names the clients that were refused for plain HTTP, and warns if plain tokens are accepted."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.plain_http import check_refused_clients, examine
from raftq_k8s.client import Client
from raftq_k8s.status.plain_clients import PlainClient
from tests.support.api.remote_agent import remote_agent
from tests.support.cli.cluster_views import cluster


def refused(*by_member):
    return cluster(by_member={number: {"plain_clients": clients} for number, clients in enumerate(by_member)})


async def test_each_refused_client_is_named_once(tmp_path):
    shop, unknown = PlainClient("10.0.0.7", 5.0, False), PlainClient("10.0.0.8", 5.0, False)
    view = refused((shop, unknown), (shop, PlainClient(None, 1.0, False)))

    async def find_pod(address):
        return "shop/web-1" if address == shop.address else None

    async with remote_agent(tmp_path) as agent:
        [finding] = await examine(view, Client(agent.url), find_pod)
    assert finding.state is Severity.WARNING
    assert [finding.found.count(name) for name in ("shop/web-1", "10.0.0.7", "10.0.0.8", "raftq-1")] == [1, 0, 1, 1]


@pytest.mark.parametrize("has_sent_token", [False, True])
def test_rotation_is_advised_only_if_a_token_has_travelled(has_sent_token):
    [finding] = check_refused_clients(refused((PlainClient("10.0.0.7", 5.0, has_sent_token),)), {})
    assert ("rotate" in finding.advice) == has_sent_token


@pytest.mark.parametrize(
    ("options", "warnings"), [({"only": False}, 1), ({}, 0), ({"only": True}, 0), ({"has_tls": False}, 0)], ids=str
)
async def test_only_the_choice_to_accept_plain_tokens_is_a_warning(tmp_path, options, warnings):
    async with remote_agent(tmp_path, **options) as agent:
        assert len(await examine(cluster(), Client(agent.url), None)) == warnings
