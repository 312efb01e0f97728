"""Tests of how `--probes` and `--health-check` are parsed."""

import json
import re
import socket

import pytest

from raftq_k8s.wrapper.probes import Exec, HttpGet, Probe, Probes, TcpSocket, parse_probes, probes_of_health_check

TCP = {"tcpSocket": {"port": 80}}


def liveness(**fields):
    return parse_probes(json.dumps({"livenessProbe": fields})).liveness


def test_empty_object_has_no_probes():
    assert parse_probes('{"livenessProbe": null}') == Probes()
    assert not Probes()
    assert parse_probes(json.dumps({"readinessProbe": TCP}))


@pytest.mark.parametrize("fields", [{}, {"periodSeconds": 0, "timeoutSeconds": None, "failureThreshold": 0}])
def test_defaults_are_those_of_kubernetes(fields):
    assert liveness(**TCP, **fields) == Probe("liveness probe", TcpSocket("", 80), 0, 10, 1, 1, 3, grace_s=10)


def test_all_fields_are_kept():
    request = {"host": "FD00::1", "port": 8443, "path": "ready?deep=1#top", "scheme": "HTTPS"}
    numbers = {"initialDelaySeconds": 7, "periodSeconds": 20, "timeoutSeconds": 9}
    probes = {
        "startupProbe": {"exec": {"command": ["sh", "-c", "true"]}, "terminationGracePeriodSeconds": 5},
        "readinessProbe": {"httpGet": request, **numbers, "successThreshold": 2, "failureThreshold": 4},
    }
    found = parse_probes(json.dumps(probes))
    action = HttpGet("fd00::1", 8443, "/ready?deep=1", "https", found.readiness.action.headers)
    assert found.readiness == Probe("readiness probe", action, 7, 20, 9, 2, 4, grace_s=20)
    assert (found.startup.action, found.liveness) == (Exec(("sh", "-c", "true")), None)


@pytest.mark.parametrize(
    ("given", "sent"),
    [
        ([], [("User-Agent", "kube-probe/1.0"), ("Accept", "*/*")]),
        ([("accept", "text/plain"), ("USER-AGENT", "mine")], [("Accept", "text/plain"), ("User-Agent", "mine")]),
        ([("Accept", ""), ("User-Agent", ""), ("Host", ""), ("Content-Length", "5"), ("A", "")], [("A", "")]),
    ],
)
def test_headers_replace_or_remove_the_defaults(given, sent):
    headers = [{"name": name, "value": value} for name, value in given]
    assert list(liveness(httpGet={"port": 80, "httpHeaders": headers}).action.headers) == sent


def test_parsing_opens_no_socket(monkeypatch):
    monkeypatch.delattr(socket, "socket")
    monkeypatch.delattr(socket, "getaddrinfo")
    assert liveness(tcpSocket={"host": "db.example", "port": 80}).action == TcpSocket("db.example", 80)


@pytest.mark.parametrize(
    ("probe", "place"),
    [
        ([], "livenessProbe must"),
        ({}, "httpGet, tcpSocket, exec"),
        ({**TCP, "exec": {"command": ["hunter2"]}}, "httpGet, tcpSocket, exec"),
        ({"grpc": {"port": 80}}, "livenessProbe.grpc"),
        ({**TCP, "period": 1}, "'period'"),
        ({**TCP, "periodSeconds": -1}, "livenessProbe.periodSeconds"),
        ({**TCP, "timeoutSeconds": True}, "livenessProbe.timeoutSeconds"),
        ({**TCP, "successThreshold": 2}, "livenessProbe.successThreshold"),
        ({"tcpSocket": {}}, "tcpSocket.port"),
        ({"tcpSocket": {"port": 65536}}, "tcpSocket.port"),
        ({"tcpSocket": {"port": 80, "host": "localhost:80"}}, "tcpSocket.host"),
        ({"httpGet": {"port": "http"}}, "httpGet.port"),
        ({"httpGet": {"port": 80, "scheme": "FTP"}}, "httpGet.scheme"),
        ({"httpGet": {"port": 80, "path": "//["}}, "httpGet.path"),
        ({"httpGet": {"port": 80, "httpHeaders": {"A": "hunter2"}}}, "httpGet.httpHeaders"),
        ({"httpGet": {"port": 80, "httpHeaders": [{"name": "A: hunter2"}]}}, "httpHeaders[0].name"),
        ({"httpGet": {"port": 80, "httpHeaders": [{"name": "A", "value": "hunter2\n"}]}}, "httpHeaders[0].value"),
        ({"exec": {"command": "hunter2"}}, "exec.command"),
        ({"exec": {"command": []}}, "exec.command"),
        ({"exec": {"command": ["login", "hunter2\0"]}}, "exec.command[1]"),
    ],
)
def test_error_names_the_invalid_field_but_no_secret(probe, place):
    with pytest.raises(ValueError, match=re.escape(place)) as raised:
        parse_probes(json.dumps({"livenessProbe": probe}))
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(("text", "named"), [("{", "JSON"), ("[]", "JSON object"), ('{"liveness": {}}', "'liveness'")])
def test_value_must_be_an_object_of_probes(text, named):
    with pytest.raises(ValueError, match=named):
        parse_probes(text)


def test_health_check_is_a_startup_probe_and_a_liveness_probe():
    startup, alive, ready = probes_of_health_check(" https://localhost ")
    assert (startup.failure_threshold, alive.failure_threshold, ready) == (100, 10, None)
    assert (alive.period_s, alive.timeout_s, alive.action) == (3, 3, startup.action)
    assert (alive.action.port, dict(alive.action.headers)["Host"]) == (443, "localhost")


@pytest.mark.parametrize(
    "target",
    [
        "http://192.0.2.1/",
        "orders:80",
        "ftp://localhost/",
        "localhost",
        "localhost:80/healthz",
        "http://localhost:many",
        "http://localhost/a b",
        "/healthz",
    ],
)
def test_target_that_cannot_be_asked_is_refused(target, snapshot):
    with pytest.raises(ValueError, match=re.escape(target)) as raised:
        probes_of_health_check(target)
    snapshot(str(raised.value))
