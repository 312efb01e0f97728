from pathlib import Path

import pytest

from raftq_k8s.cli.common.agent_access import AgentAccess, choose_access, find_local_tls

IN_POD = {
    "RAFTQ_HTTP_TLS_CERT": "tls.crt",
    "RAFTQ_HTTP_TLS_CA": " ca.crt\n",
    "RAFTQ_HTTP_TLS_SERVER_NAME": "raftq.a.svc",
}
PER_MEMBER = {"RAFTQ_HTTP_TLS_CERT": "tls.crt", "RAFTQ_ADVERTISE_HTTP": "one.example:7480"}
CA, OWN_CA = Path("ca.crt"), Path("own.crt")


@pytest.mark.parametrize(
    ("servers", "ca_file", "environment", "expected"),
    [
        ([], None, {}, AgentAccess(["http://127.0.0.1:7480"])),
        (["raftq"], None, {"RAFTQ_HTTP_TLS_CERT": " "}, AgentAccess(["http://raftq:7480"])),
        ([], OWN_CA, {}, AgentAccess(["https://localhost:7480"], OWN_CA)),
        (["raftq"], OWN_CA, IN_POD, AgentAccess(["https://raftq:7480"], OWN_CA)),
        ([], None, IN_POD, AgentAccess(["https://127.0.0.1:7480"], CA, None, "raftq.a.svc")),
        ([], OWN_CA, IN_POD, AgentAccess(["https://127.0.0.1:7480"], OWN_CA, None, "raftq.a.svc")),
        (["10.0.0.2"], None, IN_POD, AgentAccess(["https://10.0.0.2:7480"], CA, None, "raftq.a.svc")),
        ([], None, PER_MEMBER, AgentAccess(["https://127.0.0.1:7480"], None, None, "one.example")),
        (["two.example"], None, PER_MEMBER, AgentAccess(["https://two.example:7480"])),
    ],
)
def test_options_take_precedence_over_the_settings_of_the_local_agent(servers, ca_file, environment, expected):
    assert choose_access(servers, ca_file, find_local_tls(environment)) == expected
