"""Tests of what an HTTP or TCP probe sends, and of which responses pass."""

import asyncio
import contextlib
import itertools
import json
import socket
import sys
import threading

import pytest

from raftq_k8s.wrapper import network_probe
from raftq_k8s.wrapper.network_probe import attempt
from raftq_k8s.wrapper.probes import parse_probes, probes_of_health_check
from tests.support import processes
from tests.support.programs.untrusted_server import untrusted_server
from tests.support.timeouts import CONDITION_S

POD = "127.0.0.7"
OK = b"HTTP/1.1 200 OK\r\n\r\n"


@pytest.fixture(autouse=True)
def pod(monkeypatch):
    monkeypatch.setattr(network_probe, "find_pod_address", lambda: POD)


@contextlib.contextmanager
def server(*responses, host=POD):
    """Provide the port of a server that sends one response on each connection, and the lines of each request."""
    requests = []

    def respond():
        for response in responses:
            with contextlib.suppress(OSError), listener.accept()[0] as connection:
                requests.append(connection.recv(65536).decode(errors="replace").split("\r\n"))
                connection.sendall(response.replace(b"PORT", b"%d" % port))

    with socket.create_server((host, 0)) as listener:
        port = listener.getsockname()[1]
        responding = threading.Thread(target=respond)
        responding.start()
        try:
            yield port, requests
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            responding.join()


def get(port, timeout_s=CONDITION_S, **fields):
    probes = parse_probes(json.dumps({"livenessProbe": {"httpGet": {"port": port, **fields}}}))
    return attempt(probes.liveness.action, timeout_s)


def check(target, timeout_s=CONDITION_S):
    return attempt(probes_of_health_check(target).liveness.action, timeout_s)


def redirect(location, status=302):
    return f"HTTP/1.1 {status} Moved\r\nlocation: {location}\r\n\r\n".encode()


def test_request_goes_to_the_pod_address_with_the_headers_of_the_kubelet():
    with server(OK) as (port, requests):
        assert get(port, path="/é a%20b?deep=1") is None
    headers = [f"Host: {POD}:{port}", "User-Agent: kube-probe/1.0", "Accept: */*", "Connection: close"]
    assert requests == [["GET /%C3%A9%20a%20b?deep=1 HTTP/1.1", *headers, "", ""]]


def test_host_and_headers_of_the_probe_are_used():
    headers = [{"name": "host", "value": "jobs.example"}, {"name": "x-a", "value": "1"}, {"name": "X-A", "value": "2"}]
    with server(OK, host="127.0.0.8") as (port, requests):
        assert get(port, host="127.0.0.8", httpHeaders=headers) is None
    assert [line for line in requests[0] if line[:2] in ("Ho", "X-")] == ["Host: jobs.example", "X-A: 1", "X-A: 2"]


def test_ipv6_address_of_the_pod_has_brackets(monkeypatch):
    monkeypatch.setattr(network_probe, "find_pod_address", lambda: "::1")
    connect = socket.create_connection  # the machine may lack IPv6
    monkeypatch.setattr(socket, "create_connection", lambda to, timeout: connect(({"::1": POD}[to[0]], to[1]), timeout))
    with server(redirect("/next"), OK) as (port, requests):
        assert get(port) is None
    assert [each[1] for each in requests] == [f"Host: [::1]:{port}"] * 2


@pytest.mark.parametrize(
    ("response", "failure"),
    [
        (b"HTTP/1.0 200\n\n", None),
        (b"HTTP/1.1 302 Found\r\n\r\n", None),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 204 No Content\r\nA: b\r\n\r\n", None),
        (b"HTTP/1.1 404 Not Found\r\n\r\n", "status 404"),
        (b"HTTP/1.1 500 Error\r\nContent-Length: 2\r\n\r\nno", "status 500"),
        (b"HTTP/1.1 2000 OK\r\n\r\n", "2000 OK"),
        (b"-ERR unknown command\r\n", "-ERR unknown command"),
        (b"", "closed"),
    ],
)
def test_final_status_from_200_to_399_passes(response, failure):
    with server(response) as (port, _):
        found = get(port, path="/healthz?key=hunter2")
    if failure is None:
        assert found is None
    else:
        assert failure in found.reason
        assert f"http://{POD}:{port}/healthz" in found.reason
        assert "hunter2" not in found.reason


@pytest.mark.parametrize(("location", "host"), [("next?a=1", "jobs.example"), (f"http://{POD}:PORT/next?a=1", POD)])
def test_redirect_on_the_same_host_is_followed(location, host):
    with server(redirect(location), b"HTTP/1.1 503 Busy\r\n\r\n") as (port, requests):
        assert "status 503" in get(port, httpHeaders=[{"name": "Host", "value": "jobs.example"}]).reason
    assert requests[1][0] == "GET /next?a=1 HTTP/1.1"
    assert requests[1][1].removesuffix(f":{port}") == f"Host: {host}"


def test_redirect_to_another_host_passes_without_being_followed():
    with (
        server(b"", host="127.0.0.8") as (other, requests),
        server(redirect(f"http://127.0.0.8:{other}/")) as (port, _),
    ):
        assert get(port) is None
    assert requests == []


@pytest.mark.parametrize(("redirects", "passes"), [(9, True), (10, False)])
def test_tenth_redirect_fails(redirects, passes):
    with server(*[redirect("/", 308)] * redirects, OK) as (port, _):
        assert (get(port) is None) == passes


def test_timeout_covers_all_redirects(monkeypatch):
    with server(*[redirect("/")] * 3, OK) as (port, requests):
        monkeypatch.setattr(network_probe, "monotonic", lambda: 40.0 * len(requests))
        assert "100 s" in get(port, timeout_s=100).reason


def test_timeout_covers_a_response_that_arrives_in_pieces(monkeypatch):
    monkeypatch.setattr(network_probe, "monotonic", itertools.count(step=10.0).__next__)
    with server(b"HTTP/1.1 200 OK\r\n" + b"A: %b\r\n" % (b"a" * 60_000) * 100 + b"\r\n") as (port, _):
        assert "100 s" in get(port, timeout_s=100).reason


def test_host_name_is_resolved_within_the_timeout(monkeypatch):
    answers, look_up = threading.Event(), socket.getaddrinfo

    def slow_look_up(host, *others, **options):
        assert answers.wait(CONDITION_S)
        return look_up(POD, *others, **options)

    monkeypatch.setattr(socket, "getaddrinfo", slow_look_up)
    with server(OK) as (port, requests):
        assert "0.01 s" in get(port, timeout_s=0.01, host="jobs.example").reason
        answers.set()
        assert get(port, host="jobs.example") is None
    assert requests[0][1] == f"Host: jobs.example:{port}"


@pytest.mark.parametrize(("status", "passes"), [(200, True), (503, False)])
async def test_https_is_checked_without_verifying_the_certificate(tmp_path, status, passes):
    async with untrusted_server(tmp_path) as port:
        probed = await asyncio.to_thread(get, port, host="127.0.0.1", scheme="HTTPS", path=f"/{status}")
        checked = await asyncio.to_thread(check, f"HTTPS://localhost:{port}/{status}")
    for found in (probed, checked):
        assert found is None if passes else f"status {status}" in found.reason


def test_https_does_not_fall_back_to_http():
    with server(OK, OK) as (port, requests):
        assert get(port, scheme="HTTPS") is not None
    assert not any(each[0].startswith("GET") for each in requests)


def test_server_that_does_not_respond_fails_unless_a_connection_is_enough():
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        address = f"127.0.0.1:{frozen.getsockname()[1]}"
        assert check(address) is None
        assert check(f"http://{address}", 0.05).reason == f"http://{address} did not respond within 0.05 s"
    assert check(address).reason == f"{address}: Connection refused"


def test_health_check_asks_localhost_and_follows_no_redirect():
    with server(redirect("/next"), b"", host="127.0.0.1") as (port, requests):
        assert check(f"http://localhost:{port}/healthz?deep=1") is None
    assert [each[:2] for each in requests] == [["GET /healthz?deep=1 HTTP/1.1", f"Host: localhost:{port}"]]


def test_http_does_not_load_openssl():
    code = """
import sys
import raftq_k8s.wrapper.candidate, raftq_k8s.wrapper.command, raftq_k8s.wrapper.exec_probe
from raftq_k8s.wrapper.network_probe import attempt
from raftq_k8s.wrapper.probes import HttpGet
print(attempt(HttpGet("localhost", int(sys.argv[1])), 60.0), "_ssl" in sys.modules)
"""
    with server(OK, host="127.0.0.1") as (port, _):
        done = processes.run([sys.executable, "-c", code, str(port)], capture_output=True, text=True)
    assert done.stdout == "None False\n", done.stderr
