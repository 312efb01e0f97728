"""A container's probes keep their meaning under the wrapper, or the user is warned."""

import json
import re

import pytest

from raftq_k8s.cli.optional.adopt.probes import describe_probes, edited_probes, health_check, probes_option
from raftq_k8s.wrapper.probes import probes_of_health_check
from tests.support.cli.listed_deployments import LIVENESS, container

WEB = {"ports": [{"name": "web", "containerPort": 8080}]}
HEADERS = [{"name": "Host", "value": "jobs.example.org"}]
ENV = [
    {"name": "PORT", "value": "81"},
    {"name": "QUOTED", "value": 'se"cret'},
    {"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
]


def as_received(option):
    """Expand variables as the kubelet does in a container's command, and parse the result."""
    values = {"PORT": "81", "POD_IP": "10.0.0.1", "FROM_SECRET": "secret"}
    return json.loads(re.sub(r"\$\$|\$\(([^)]*)\)", lambda m: "$" if m[0] == "$$" else values.get(m[1], m[0]), option))


@pytest.mark.parametrize(
    "probe",
    [
        {"httpGet": {"path": "/a?b", "port": 81, "host": "127.0.0.1", "scheme": "HTTPS", "httpHeaders": HEADERS}},
        {"httpGet": {"path": "/$(PORT)/$$(PORT)/$$/$a/$(", "port": 81}},
        {"tcpSocket": {"port": 81}, "initialDelaySeconds": 5, "timeoutSeconds": 10, "periodSeconds": 1},
        {"exec": {"command": ["sh", "-c", 'test "$HOME" = \\ü']}, "failureThreshold": 1},
    ],
)
@pytest.mark.parametrize("name", ["startupProbe", "livenessProbe", "readinessProbe"])
def test_probe_reaches_the_wrapper_unchanged_and_without_a_warning(name, probe):
    found = container(env=ENV, **{name: probe})
    assert as_received(probes_option(found)) == {name: probe}
    assert [*describe_probes(found)] == []
    assert edited_probes(found, probes_option(found)) == {}


def test_option_has_port_numbers_and_no_default_values():
    option = probes_option(container(livenessProbe=LIVENESS, **WEB))
    assert option == '{"livenessProbe":{"httpGet":{"path":"/health","port":8080}}}'


@pytest.mark.parametrize(
    ("word", "received"),
    [
        ("localhost:$(PORT)", "localhost:81"),
        ("$$(PORT) $$ $$$(PORT)", "$(PORT) $ $81"),
        ("$(FROM_SECRET)", "$(FROM_SECRET)"),
        ("at $(POD_IP)", "at "),
        ("$(echo $$ $(PORT))", "$(echo $$ $(PORT))"),
        ("$( $$", "$( $"),
    ],
)
def test_exec_probe_gets_only_the_variables_that_the_kubelet_gave_it(word, received):
    option = probes_option(container(env=ENV, livenessProbe={"exec": {"command": [word, "$(PORT)"]}}))
    assert as_received(option) == {"livenessProbe": {"exec": {"command": [received, "81"]}}}


@pytest.mark.parametrize(
    ("probe", "kept", "named"),
    [
        ({"grpc": {"port": 81, "service": ""}}, {"tcpSocket": {"port": 81}}, "gRPC"),
        ({"tcpSocket": {"port": 81}, "terminationGracePeriodSeconds": 5}, {"tcpSocket": {"port": 81}}, "termination"),
        ({"httpGet": {"port": "unknown"}}, None, "unknown"),
        ({"exec": {"command": ["check", "$(QUOTED)"]}}, None, "$(QUOTED)"),
        ({"tcpSocket": {"host": "no host", "port": 81}}, None, "tcpSocket.host"),
        ({"newKind": {}}, None, "kind"),
    ],
)
def test_probe_that_cannot_be_kept_gets_a_warning(probe, kept, named):
    found = container(env=ENV, livenessProbe=probe)
    assert json.loads(probes_option(found) or "{}").get("livenessProbe") == kept
    (warning,) = describe_probes(found)
    assert (named in warning, "cret" in warning) == (True, False)


@pytest.mark.parametrize("option", ["$(PROBES)", "[]", '{"livenessProbe":{"periodSeconds":"often"}}'])
def test_malformed_option_does_not_count_as_a_changed_probe(option):
    assert edited_probes(container(livenessProbe=LIVENESS, **WEB), option) == {}


@pytest.mark.parametrize(
    ("probe", "target"),
    [
        (LIVENESS, "http://localhost:8080/health"),
        ({"httpGet": {"path": "/", "port": 81}}, "http://localhost:81/"),
        ({"httpGet": {"path": "/", "port": 81, "scheme": "HTTPS"}}, "localhost:81"),
        ({"httpGet": {"port": 81, "httpHeaders": HEADERS}}, "localhost:81"),
        ({"tcpSocket": {"port": "web"}}, "localhost:8080"),
        ({"grpc": {"port": 81, "service": ""}}, "localhost:81"),
        ({"httpGet": {"port": 81, "host": "example.org"}}, None),
        ({"httpGet": {"port": "unknown"}}, None),
        ({"exec": {"command": ["true"]}}, None),
        (None, None),
    ],
)
def test_health_check_that_version_0_2_0_stored_for_a_liveness_probe_is_recognized(probe, target):
    assert health_check(container(livenessProbe=probe, **WEB)) == target
    if target is not None:
        probes_of_health_check(target)
