import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftq_k8s.features.leader_services.definition import FollowHttp
from raftq_k8s.features.leader_services.followed_pod import answering, holder
from tests.support.kube.closed_port import closed_port
from tests.support.kube.workload import pod
from tests.support.programs.untrusted_server import untrusted_server

LISTED = {each.pod.uid: each for each in (pod("orders-0"), pod("orders-1"))}


@pytest.mark.parametrize(
    ("identity", "expected"),
    [("orders-1", "uid-orders-1"), ("orders-1_3f0c-77", "uid-orders-1"), ("orders-10", None), ("", None)],
)
def test_holder_of_a_lease_is_found_by_its_name(identity, expected):
    assert holder(identity, LISTED) == expected


@pytest.mark.parametrize(("status", "found"), [(200, {"uid-a"}), (204, set()), (302, set()), (503, set())])
async def test_only_status_200_elects(status, found):
    async def primary(request):
        return web.Response(status=status, headers={"Location": "/other"})

    application = web.Application()
    application.router.add_get("/primary", primary)
    async with TestServer(application, host="127.0.0.1") as server:
        here = pod("a")
        here.addresses["IPv4"] = "127.0.0.1"
        assert await answering(FollowHttp(server.port, "/primary"), {"uid-a": here}) == found


@pytest.mark.parametrize(("scheme", "found"), [("https", {"uid-a"}), ("http", set())])
async def test_https_is_asked_without_verifying_the_certificate(tmp_path, scheme, found):
    here = pod("a")
    here.addresses["IPv4"] = "127.0.0.1"
    async with untrusted_server(tmp_path) as port:
        assert await answering(FollowHttp(port, "/200", scheme), {"uid-a": here}) == found


async def test_pod_without_an_answer_is_not_elected():
    here = pod("a")
    here.addresses["IPv4"] = "127.0.0.1"
    with closed_port() as port:
        assert await answering(FollowHttp(port, "/"), {"uid-a": here}) == set()
