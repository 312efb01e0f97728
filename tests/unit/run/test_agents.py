"""Tests of which agent `raftq run --election` tries next, and how it handles invalid responses."""

import socket
import threading

import pytest

from raftq_k8s.release import VERSION
from raftq_k8s.run.agents import Agents, AgentUnavailable, RequestRefused
from raftq_k8s.run.wrapper import Request
from tests.support.programs.fake_agent import FakeAgent

RENEW = Request("renew", {"token": 1}, 1000.0)
JOIN = Request("join", {}, 1000.0)
SERVICE = "raftq.invalid"


@pytest.fixture
def fakes():
    made = [FakeAgent() for _ in range(4)]
    members = [each.address for each in made[:3]]  # the last one is a Service
    for each in made:
        each.body = {"members": members, "asked": each.address}
    yield made
    for each in made:
        each.close()


@pytest.fixture
def resolver(monkeypatch):
    """Resolve every host name to this machine, and record the names that were looked up."""
    names, real = [], socket.getaddrinfo

    def look_up(host, *arguments, **options):
        if host == SERVICE:
            names.append(host)
        return real("127.0.0.1" if host == SERVICE else host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return names


def agents_at(fake, host="127.0.0.1"):
    return Agents([(host, fake.port)], "jobs", None)


def asked(agents, request=RENEW, *, urgent=False):
    """Send a request, and return the address of the agent that responds, or `None`."""
    try:
        agents.send(request, urgent=urgent)
        return agents.receive()["asked"]
    except AgentUnavailable:
        return None


def test_agent_that_knows_no_leader_is_not_asked_again_and_again(fakes):
    agents = agents_at(fakes[0])
    fakes[0].status = fakes[1].status = 503
    assert [asked(agents) for _ in range(3)] == [None, None, fakes[2].address]


def test_leader_is_asked_next(fakes):
    agents = agents_at(fakes[0])
    fakes[0].status, fakes[0].body = 503, {**fakes[0].body, "leader": fakes[2].address}
    assert [asked(agents) for _ in range(2)] == [None, fakes[2].address]


def test_each_agent_has_its_turn_although_all_name_a_wrong_leader(fakes):
    """Followers behind a service mesh can report a wrong leader address. The Service from `--server` is tried last."""
    for each in fakes:
        each.status, each.body = 503, {**each.body, "leader": fakes[0].address}
    agents = agents_at(fakes[3])
    asked(agents)
    while not agents.begins_round:
        asked(agents)
    order = []
    for each in fakes:
        each.requests.clear()
        each.answer = lambda *_, each=each: order.append(each) or (each.status, each.body)
    asked(agents)
    while not agents.begins_round:
        asked(agents)
    assert [fakes.index(each) for each in order] == [0, 1, 0, 2, 3]


def test_agent_that_has_gone_is_followed_by_the_next_one(fakes):
    agents = agents_at(fakes[0])
    assert asked(agents) == fakes[0].address
    fakes[0].leave()
    agents.drop()
    assert [asked(agents) for _ in range(2)] == [None, fakes[1].address]


@pytest.mark.parametrize("body", [{}, {"token": 1}, [], "text", {"members": ["ftp://a"]}, {"members": 1}])
def test_answer_of_another_server_is_none(fakes, body):
    agents = agents_at(fakes[0])
    fakes[0].body = body
    agents.send(RENEW, urgent=False)
    with pytest.raises(AgentUnavailable):
        agents.receive()


def test_each_given_agent_has_its_turn(fakes):
    """Without Kubernetes there is no Service, and a wrapper may start while the first agent is down."""
    fakes[0].leave()
    fakes[1].status = 503
    del fakes[1].body["members"]
    fakes[1].body |= {"type": "urn:raftq:problem:no-leader", "detail": "no leader"}
    agents = Agents([("127.0.0.1", each.port) for each in fakes[:3]], "jobs", None)
    assert [asked(agents, JOIN) for _ in range(3)] == [None, None, fakes[2].address]


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 404 Not Found\r\nContent-Length: 6\r\n\r\n<html>",
        b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.",
        b'HTTP/1.1 404 Not Found\r\nContent-Length: 22\r\n\r\n{"detail":"Not Found"}',
        b"HTTP/1.1 426 Upgrade Required\r\n\r\nThis port is for members.\n",
        b"\x15\x03\x01\x00\x02\x02\x46",  # a TLS alert
        b"-ERR unknown command 'POST'\r\n",  # Redis
        b"",
    ],
    ids=["HTML", "HTTPS", "JSON", "member port", "TLS", "Redis", "closed"],
)
def test_other_server_is_named_with_what_to_change(answer, snapshot):
    with socket.create_server(("127.0.0.1", 0)) as server:

        def respond():
            connection, _ = server.accept()
            with connection:
                connection.recv(65536)
                connection.sendall(answer)
                connection.shutdown(socket.SHUT_WR)
                connection.recv(65536)

        responding = threading.Thread(target=respond)
        responding.start()
        agents = Agents([server.getsockname()], "jobs", None)
        agents.send(JOIN, urgent=False)
        with pytest.raises(AgentUnavailable) as failed:
            agents.receive()
        responding.join()
        assert "--server" in str(failed.value)
        snapshot(str(failed.value), {str(server.getsockname()[1]): "PORT"})


def test_refusal_names_the_reason_and_the_next_agent_is_asked(fakes):
    agents = agents_at(fakes[0])
    fakes[0].status, fakes[0].body = 403, {"type": "urn:raftq:problem:invalid-token", "detail": "its key is not known"}
    agents._members = [("127.0.0.1", each.port) for each in fakes[:3]]
    agents.send(JOIN, urgent=False)
    with pytest.raises(RequestRefused, match="its key is not known"):
        agents.receive()
    assert asked(agents, JOIN) == fakes[1].address


def test_missing_token_of_a_machine_is_named_with_its_options(fakes):
    agents = agents_at(fakes[0])
    fakes[0].status = 401
    released = {"detail": "this pod does not say which one it is: project a service account token"}
    for members, hints in (({}, 1), ({"token_kind": "pod"}, 0), (released, 0)):
        fakes[0].body = {"type": "urn:raftq:problem:token-missing", "detail": "any text", **members}
        agents.send(JOIN, urgent=False)
        with pytest.raises(RequestRefused) as refused:
            agents.receive()
        assert str(refused.value).count("--token-file FILE") == hints


def test_round_ends_when_all_agents_refuse(fakes):
    agents = agents_at(fakes[0])
    asked(agents)
    for each in fakes:
        each.status = 403
    for ends in (False, False, True):
        agents.send(JOIN, urgent=False)
        with pytest.raises(RequestRefused):
            agents.receive()
        assert agents.begins_round == ends


def test_request_names_the_release(fakes):
    asked(agents_at(fakes[0]))
    (_, _, headers) = fakes[0].requests[0]
    assert headers["User-Agent"] == f"raftq/{VERSION}"


def test_no_name_is_looked_up_while_the_program_runs(fakes, resolver):
    agents = agents_at(fakes[3], SERVICE)
    assert asked(agents, JOIN) == fakes[3].address
    resolver.clear()
    fakes[3].closes = True
    assert [asked(agents, urgent=True) for _ in range(2)] == [fakes[3].address] * 2
    for each in fakes[:3]:
        each.leave()
    agents.drop()
    fakes[3].status = 503
    assert [asked(agents, urgent=True) for _ in range(8)] == [None] * 8
    fakes[3].status = 200
    assert fakes[3].address in [asked(agents, urgent=True) for _ in range(4)]
    assert resolver == []


def test_member_without_ip_address_is_passed_over_while_the_program_runs(fakes, resolver):
    agents = agents_at(fakes[0])
    fakes[0].body = {"members": [f"{SERVICE}:{fakes[1].port}", fakes[2].address], "asked": fakes[0].address}
    asked(agents)
    fakes[0].leave()
    agents.drop()
    answers = [asked(agents, urgent=True) for _ in range(3)]
    assert answers == [None, None, fakes[2].address]
    assert resolver == []


def test_name_is_looked_up_again_when_its_address_has_gone(fakes, resolver):
    agents = agents_at(fakes[3], SERVICE)
    agents._names._known[SERVICE] = "127.0.0.2"
    with socket.socket() as closed:
        closed.bind(("127.0.0.2", fakes[3].port))
        assert asked(agents, JOIN) == fakes[3].address
    assert resolver == [SERVICE]


def test_search_finds_a_new_address_without_waiting(fakes, resolver):
    agents = agents_at(fakes[3], SERVICE)
    agents.search()
    agents._names._searches[SERVICE].join()
    assert resolver == [SERVICE]
    assert asked(agents, urgent=True) == fakes[3].address
    assert resolver == [SERVICE]
