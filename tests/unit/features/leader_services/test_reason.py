from rich.console import Console

from raftq_k8s.cli.optional.services import draw
from raftq_k8s.features.leader_services import reason
from raftq_k8s.features.leader_services.reason import Reason, describe
from raftq_k8s.status.services import ServiceList, ServiceStatus

RELEASED_CODES = {
    "FIRST": "no pod worked before",
    "DELETED": "the previous pod is gone",
    "TERMINATING": "the previous pod terminates",
    "PROCESS_GONE": "the process of the previous pod ended",
    "NODE_LOST": "the node of the previous pod is lost",
    "NOT_READY": "the previous pod is not ready",
    "UNREACHABLE": "the previous pod does not answer",
    "MOVED": "moved on request",
    "FOLLOWED": "the workload elected it",
    "JOINED": "another leader Service of the workload leads to it",
}
"""What released agents write to `raftq.io/reason`, and compare when they read it. Never edit an entry."""


def test_codes_are_those_of_the_released_versions():
    """Otherwise old and new agents would ignore each other's calm period during an upgrade."""
    assert {name: Reason[name].value for name in RELEASED_CODES} == RELEASED_CODES


def test_every_code_has_its_own_description():
    assert set(reason._DESCRIPTIONS) == set(Reason)
    assert len(set(map(describe, Reason))) == len(Reason)


def test_code_of_a_newer_version_is_shown_unchanged():
    assert describe("a newer code") == "a newer code"


def test_table_of_services_shows_the_description(monkeypatch):
    monkeypatch.setitem(reason._DESCRIPTIONS, Reason.MOVED, "a reworded text")
    status = ServiceStatus("shop", "lead", "orders", "a", True, None, None, Reason.MOVED.value, (), None, None)
    console = Console(width=200)
    with console.capture() as shown:
        console.print(draw(ServiceList((status,), {})))
    assert "a reworded text" in shown.get()
