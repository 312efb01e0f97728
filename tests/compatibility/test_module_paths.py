"""The modules in which earlier releases defined the client's results and other shared names can still be imported."""

import sys
from importlib import import_module

import pytest

from tests.support import processes


@pytest.mark.parametrize(
    ("earlier", "current", "name"),
    [
        ("leader_services.status", "services", "ServiceStatus"),
        ("controllers.services.status", "services", "ServiceStatus"),
        ("leases.status", "leases", "LeaseStatus"),
        ("controllers.leases.status", "leases", "LeaseStatus"),
        ("programs.election_status", "elections", "ElectionStatus"),
        ("node.status", "node", "Failover"),
    ],
)
def test_status_types_keep_their_module_path(earlier, current, name):
    program = (
        f"from raftq_k8s.{earlier} import {name} as earlier\n"
        f"from raftq_k8s.models.{current} import {name} as current\n"
        "print(earlier is current)"
    )
    assert processes.run([sys.executable, "-c", program], capture_output=True, text=True).stdout == "True\n"


@pytest.mark.parametrize(
    ("earlier", "current", "name"),
    [
        ("api.http", "models.body_limit", "MAX_BODY_LIMIT_BYTES"),
        ("handover.decision", "models.stay_reason", "StayReason"),
        ("transport.dialer", "util.host_port", "HostPort"),
    ],
)
def test_shared_names_keep_their_module_path(earlier, current, name):
    assert getattr(import_module(f"raftq_k8s.{earlier}"), name) is getattr(import_module(f"raftq_k8s.{current}"), name)
