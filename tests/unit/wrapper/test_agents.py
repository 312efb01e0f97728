"""Tests of which agent `raftq run --election` tries next, and how it handles invalid responses."""

import socket
import threading
from types import SimpleNamespace

import pytest

from raftq_k8s.release import VERSION
from raftq_k8s.wrapper import agents as agents_module
from raftq_k8s.wrapper import names as names_module
from raftq_k8s.wrapper.agents import AgentsClient, AgentUnavailable, ElectionRequestRefused
from raftq_k8s.wrapper.election_client import ElectionRequest
from tests.support.programs.fake_agent import FakeAgent

RENEW = ElectionRequest("renew", {"token": 1}, 1000.0)
JOIN = ElectionRequest("join", {}, 1000.0)
LONG_POLL = ElectionRequest("renew", {"token": 1, "hold_ms": 1.0}, 1000.0)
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
def dns(monkeypatch):
    """Resolve `SERVICE` to `addresses`, and record the lookups that block the wrapper and those that do not."""
    dns, real = SimpleNamespace(addresses=["127.0.0.1"], blocking=[], background=[]), socket.getaddrinfo
    test_thread, started = threading.current_thread(), []

    def look_up(host, *arguments, **options):
        if host != SERVICE:
            return real(host, *arguments, **options)
        (dns.blocking if threading.current_thread() is test_thread else dns.background).append(host)
        return [found for each in dns.addresses for found in real(each, *arguments, **options)]

    def thread(**options):
        started.append(threading.Thread(**options))
        return started[-1]

    dns.wait = lambda: [each.join() for each in started]
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    monkeypatch.setattr(names_module, "Thread", thread)
    yield dns
    dns.wait()


@pytest.fixture
def resolver(dns):
    """Return the list of names for whose lookup the wrapper has waited."""
    return dns.blocking


def agents_at(fake, host="127.0.0.1"):
    return AgentsClient([(host, fake.port)], "jobs", dict)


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
    agents = AgentsClient([("127.0.0.1", each.port) for each in fakes[:3]], "jobs", dict)
    assert [asked(agents, JOIN) for _ in range(3)] == [None, None, fakes[2].address]


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 404 Not Found\r\nContent-Length: 6\r\n\r\n<html>",
        b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.",
        b'HTTP/1.1 404 Not Found\r\nContent-Length: 22\r\n\r\n{"detail":"Not Found"}',
        b"HTTP/1.1 503 Service Unavailable\r\n\r\nno healthy upstream",
        b"HTTP/1.1 426 Upgrade Required\r\n\r\nThis port is for members.\n",
        b"\x15\x03\x01\x00\x02\x02\x46",  # a TLS alert
        b"-ERR unknown command 'POST'\r\n",  # Redis
        b"",
    ],
    ids=["HTML", "HTTPS", "JSON", "proxy", "member port", "TLS", "Redis", "closed"],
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
        agents = AgentsClient([server.getsockname()], "jobs", dict)
        agents.send(JOIN, urgent=False)
        with pytest.raises(AgentUnavailable) as failed:
            agents.receive()
        responding.join()
        assert "--server" in str(failed.value)
        snapshot(str(failed.value), {str(server.getsockname()[1]): "PORT"})


def test_other_server_at_a_remembered_address_is_not_blamed_on_the_option(fakes):
    agents = agents_at(fakes[3])
    asked(agents)
    fakes[3].status = 503
    fakes[0].status, fakes[0].body = 404, {"detail": "Not Found"}
    asked(agents)
    agents.send(JOIN, urgent=False)
    with pytest.raises(AgentUnavailable, match=fakes[0].address) as failed:
        agents.receive()
    assert "--server" not in str(failed.value)


def test_refusal_names_the_reason_and_the_next_agent_is_asked(fakes):
    agents = agents_at(fakes[0])
    fakes[0].status, fakes[0].body = 403, {"type": "urn:raftq:problem:invalid-token", "detail": "its key is not known"}
    agents._choice.members = [("127.0.0.1", each.port) for each in fakes[:3]]
    agents.send(JOIN, urgent=False)
    with pytest.raises(ElectionRequestRefused, match="its key is not known"):
        agents.receive()
    assert asked(agents, JOIN) == fakes[1].address


def test_missing_token_of_a_machine_is_named_with_its_options(fakes):
    agents = agents_at(fakes[0])
    fakes[0].status = 401
    for members, hints in (({}, 1), ({"token_kind": "pod"}, 0)):
        fakes[0].body = {"type": "urn:raftq:problem:token-missing", "detail": "any text", **members}
        agents.send(JOIN, urgent=False)
        with pytest.raises(ElectionRequestRefused) as refused:
            agents.receive()
        assert str(refused.value).count("--token-file FILE") == hints


def test_round_ends_when_all_agents_refuse(fakes):
    agents = agents_at(fakes[0])
    asked(agents)
    for each in fakes:
        each.status = 403
    for ends in (False, False, True):
        agents.send(JOIN, urgent=False)
        with pytest.raises(ElectionRequestRefused):
            agents.receive()
        assert agents.begins_round == ends


def test_request_names_the_release(fakes):
    asked(agents_at(fakes[0]))
    (_, _, headers) = fakes[0].requests[0]
    assert headers["User-Agent"] == f"raftq/{VERSION}"


def test_no_lookup_blocks_while_the_program_runs(fakes, resolver):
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
    answers = [asked(agents, urgent=True) for _ in range(4)]
    assert answers == [None, None, None, fakes[2].address]  # `--server` is tried before and after that member
    assert resolver == []


def test_name_is_looked_up_again_when_its_address_has_gone(fakes, resolver):
    agents = agents_at(fakes[3], SERVICE)
    agents._names._known[SERVICE] = ["127.0.0.2"]
    with socket.socket() as closed:
        closed.bind(("127.0.0.2", fakes[3].port))
        assert asked(agents, JOIN) == fakes[3].address
    assert resolver == [SERVICE]


def test_search_finds_a_new_address_without_waiting(fakes, dns):
    agents = agents_at(fakes[3], SERVICE)
    agents.search()
    dns.wait()
    assert asked(agents, urgent=True) == fakes[3].address
    assert (dns.blocking, dns.background) == ([], [SERVICE])


@pytest.fixture
def dialled(monkeypatch, fakes):
    """Map IP addresses to fake agents, or to the error that an attempt to connect raises."""
    targets, real = {}, socket.create_connection

    def connect(address, timeout_s):
        if isinstance(target := targets[address[0]], OSError):
            raise target
        return real(("127.0.0.1", target.port), timeout_s)

    monkeypatch.setattr(socket, "create_connection", connect)
    for each in fakes:
        each.body["members"] = []
    return targets


def test_next_address_of_a_name_is_tried_at_once_after_a_refused_connection(fakes, dns, dialled):
    """This is the case of `localhost`, if the agent listens only on IPv4."""
    dns.addresses = ["::1", "127.0.0.1"]
    dialled |= {"::1": ConnectionRefusedError(), "127.0.0.1": fakes[0]}
    agents = agents_at(fakes[0], SERVICE)
    agents.search()
    dns.wait()
    assert asked(agents, urgent=True) == fakes[0].address


@pytest.mark.parametrize("fault", ["timeout", "proxy"])
def test_address_of_a_name_is_left_after_a_failure_although_dns_still_has_it(fakes, dns, dialled, fault):
    dns.addresses = ["127.0.0.1", "127.0.0.2"]
    dialled |= {"127.0.0.1": fakes[0], "127.0.0.2": fakes[1]}
    agents = agents_at(fakes[0], SERVICE)
    agents.search()
    dns.wait()
    assert asked(agents, urgent=True) == fakes[0].address
    agents.drop()
    fakes[0].status, fakes[0].body = 504, "no endpoints"
    if fault == "timeout":
        dialled["127.0.0.1"] = TimeoutError()
    assert asked(agents, urgent=True) is None
    dns.wait()
    assert asked(agents, urgent=True) == fakes[1].address


@pytest.mark.parametrize("urgent", [False, True])
def test_name_is_looked_up_again_when_a_proxy_answers_at_its_old_address(fakes, dns, dialled, urgent):
    dialled |= {"127.0.0.1": fakes[0], "127.0.0.2": fakes[1]}
    agents = agents_at(fakes[0], SERVICE)
    agents.search()
    dns.wait()
    fakes[0].status, fakes[0].body, dns.addresses = 504, "no endpoints", ["127.0.0.2"]
    assert asked(agents, urgent=urgent) is None
    dns.wait()
    assert asked(agents, urgent=urgent) == fakes[1].address


def test_agent_that_declines_causes_no_lookup(fakes, dns):
    agents = agents_at(fakes[3], SERVICE)
    fakes[3].status = 503
    assert asked(agents) is None
    dns.wait()
    assert dns.background == []


# ------------------------------------------------------------------------------------------------------- other clusters


@pytest.fixture
def clock(monkeypatch):
    now = SimpleNamespace(ms=0.0)
    for module in (agents_module, names_module):
        monkeypatch.setattr(module, "boottime", lambda: now.ms)
    return now


@pytest.fixture
def named(fakes):
    for each in fakes:
        each.headers = {"Raftq-Cluster": "a"}
    return fakes


@pytest.mark.parametrize("headers", [{"Raftq-Cluster": "b"}, {}], ids=["other ID", "no ID"])
@pytest.mark.parametrize("status", [200, 403, 409, 421, 429, 503])
def test_response_of_another_cluster_has_no_effect(named, clock, headers, status):
    agents = agents_at(named[3])
    asked(agents)
    members = agents._choice.members
    agents.timed_out()
    clock.ms = 5000.0
    named[0].status, named[0].headers = status, headers
    named[0].body = {"members": [named[0].address], "leader": named[0].address, "asked": "other"}
    assert asked(agents, JOIN) is None
    assert named[0].requests[-1][2]["Raftq-Cluster"] == agents.cluster == "a"
    assert agents._choice.members[-2:] == members[1:]
    assert asked(agents) == named[3].address


def test_cached_address_of_server_introduces_a_cluster_only_after_a_new_lookup(named, clock, resolver):
    agents = agents_at(named[3], SERVICE)
    named[3].body = {"members": [], "asked": "server"}
    asked(agents, JOIN)
    clock.ms, named[3].headers = 60_000.0, {"Raftq-Cluster": "b"}
    assert (asked(agents, urgent=True), agents.cluster) == (None, "a")
    agents._names._searches[SERVICE].join()
    assert (asked(agents, urgent=True), agents.cluster) == ("server", "b")


def test_long_poll_returns_to_server_after_a_while(named, clock):
    agents = agents_at(named[3])
    asked(agents)
    agents.timed_out()
    assert asked(agents, LONG_POLL) == named[0].address
    clock.ms = 10_000.0
    assert [asked(agents, each) for each in (RENEW, LONG_POLL)] == [named[0].address, named[3].address]


def test_standby_that_knows_the_members_does_not_wait_for_dns(fakes, resolver, monkeypatch):
    agents = agents_at(fakes[3], SERVICE)
    asked(agents, JOIN)
    fakes[3].leave()
    agents.drop()
    resolver.clear()
    searched = []
    monkeypatch.setattr(agents._names, "search", searched.append)
    assert [asked(agents, JOIN) for _ in range(2)] == [None, fakes[0].address]
    assert (resolver, searched) == ([], [SERVICE])


# --------------------------------------------------------------------------------------------------------------- limits


def refusal(agents, fake, request, status, headers):
    asked(agents)
    fake.status, fake.headers, fake.body = status, headers, {"type": "urn:raftq:problem:limit-reached"}
    agents.send(request, urgent=False)
    with pytest.raises(ElectionRequestRefused) as refused:
        agents.receive()
    return refused.value


@pytest.mark.parametrize(
    ("status", "header", "wait_ms"),
    [(429, "7", 7000), (429, "0", 1000), (429, "86400", 60_000), (429, "soon", 1000), (409, None, 1000)],
)
def test_refused_standby_disconnects_and_stays_with_its_agent(fakes, status, header, wait_ms):
    agents = agents_at(fakes[0])
    headers = {} if header is None else {"Retry-After": header}
    assert refusal(agents, fakes[0], JOIN, status, headers).retry_after_ms == wait_ms
    assert agents._connection is None
    fakes[0].status, fakes[0].body = 200, {"members": [], "asked": "same"}
    assert asked(agents, JOIN) == "same"


def test_refused_standby_returns_to_server_although_an_earlier_request_has_failed(named, clock):
    agents = agents_at(named[3])
    asked(agents)
    agents.timed_out()
    named[0].status = 429
    join = ElectionRequest("join", {"hold_ms": 1.0}, 1000.0)
    with pytest.raises(ElectionRequestRefused):
        asked(agents, join)
    clock.ms = 10_000.0
    assert asked(agents, join) == named[3].address


def test_refused_renewal_goes_to_the_next_agent_at_once(fakes):
    agents = agents_at(fakes[0])
    assert refusal(agents, fakes[0], RENEW, 429, {"Retry-After": "7"}).retry_after_ms is None
    assert not agents.begins_round
    assert asked(agents) == fakes[1].address


def without_leader(fakes):
    """Return a wrapper's client that has asked all agents several times while they had no leader."""
    agents = agents_at(fakes[-1])
    assert asked(agents)
    for each in fakes:
        each.status = 503
    for _ in range(3 * len(fakes)):
        assert asked(agents) is None
    return agents


def test_members_without_a_leader_are_asked_again_on_the_same_connections(fakes):
    """With TLS, a handshake for each request of each wrapper would keep the agents from electing a leader."""
    agents = without_leader(fakes)
    assert [(len(each.requests), len(each.connections)) for each in fakes[:3]] == [(3, 1)] * 3
    assert len(fakes[-1].connections) > 1, "a new connection to the Service may reach another agent"
    for each in fakes:
        each.status = 200
    assert asked(agents)
    assert not agents._idle


def test_kept_connection_that_the_agent_has_closed_is_replaced(fakes):
    agents = without_leader(fakes)
    for each in fakes[:3]:
        each.status = 200
        each.connections[0].shutdown(socket.SHUT_RDWR)
    assert asked(agents) or asked(agents), "only the Service may fail"
