"""`raftq services` shows the active pod of each leader Service, and any problems."""

import io
import json
import re
import time
from copy import replace
from unittest.mock import AsyncMock

import pytest
from rich.console import Console

from raftq_k8s.cli.common.output import Exit
from raftq_k8s.cli.optional.services import draw, omitted_settings
from raftq_k8s.client import Client, errors
from raftq_k8s.status.services import ServiceList, ServiceStatus

SINCE = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 3 * 86_400 - 2.5 * 3_600))
ORDERS = ServiceStatus(
    namespace="shop",
    name="orders-leader",
    source="orders",
    leader="orders-7d9c5b6f4-x2x7k",
    works=True,
    node="worker-1",
    since=SINCE,
    reason="the process of the previous pod ended",
    spares=("orders-7d9c5b6f4-8k2lp", "orders-7d9c5b6f4-q9w4z"),
    follows=None,
    problem=None,
)
NOWHERE = replace(
    ORDERS, name="mail-leader", source="mail", leader=None, works=False, node=None, since=None, reason=None, spares=()
)
MISNAMED = replace(
    NOWHERE,
    name="invoices",
    problem="its name must end in -leader: agents have no right to write the endpoints of other Services. "
    "Create it again as invoices-leader",
)


def picture(*services, width=140, **problems):
    console = Console(file=io.StringIO(), width=width)
    console.print(draw(ServiceList(services, problems)))
    return "\n".join(line.rstrip() for line in console.file.getvalue().splitlines())


def test_wide_terminal_shows_why_a_pod_leads(snapshot):
    text = picture(ORDERS, replace(ORDERS, name="bot-leader", spares=()))
    assert not text.endswith(" worker-1\n")
    snapshot(text)


def test_narrow_terminal_drops_last_columns(snapshot):
    text = picture(ORDERS, width=80)
    assert text.endswith(" worker-1\n")
    snapshot(text)


def test_long_names_are_never_cut():
    pod = "a-deployment-with-a-long-name-in-production-7d9c5b6f4-x2x7k"
    lines = picture(replace(ORDERS, leader=pod, name="a-service-with-a-long-name-leader"), width=80).splitlines()
    assert max(map(len, lines)) <= 80
    column = lines[2].index(pod[:10])
    assert "".join(line[column:] for line in lines[2:]) == pod


def test_problems_are_indented_sentences_below_the_table(snapshot):
    snapshot(picture(NOWHERE, MISNAMED, width=80))


def test_workload_that_elects_its_leader_is_named(snapshot):
    following = replace(ORDERS, follows="lease/lock")
    assert "lease/lock" in picture(following)
    without = replace(following, leader=None, works=False)
    snapshot(picture(without))


def test_pod_that_does_not_work_is_named(snapshot):
    """The unhealthy pod stays active, because no other pod can take over."""
    text = picture(replace(ORDERS, works=False, spares=()))
    assert re.search(f"✗ shop/orders-leader: .*{ORDERS.leader}", text)
    snapshot(text)


def test_service_with_a_standby_is_not_said_to_lack_healthy_pods(snapshot):
    text = picture(replace(ORDERS, leader=None, works=False), width=200)
    assert "has a ready pod" in text
    snapshot(text)


def test_problem_of_a_namespace_is_told_once():
    away = "the Kubernetes API does not respond"
    assert picture(replace(ORDERS, problem=away), replace(NOWHERE, problem=away), shop=away).count(away) == 1


def test_edited_time_is_unknown():
    assert re.search("x2x7k +- +2", picture(replace(ORDERS, since="yesterday"), width=200))


def test_first_steps_are_named():
    assert "raftq.io/leader-of" in picture()


def test_services_are_listed_and_moved(raftq, node):
    here = ("--server", node.guarded_url, "--token-file", str(node.token_file))
    code, output, _ = raftq("services", *here)
    assert code == 1, "one Service has no active pod"
    assert "shop/orders-leader" in output
    assert [each["name"] for each in json.loads(raftq("services", "--json", *here)[1])["services"]] == [
        "mail-leader",
        "orders-leader",
        "orders-leader",
    ]
    move = ("services", "move", "orders-leader", *here)
    code, output, error = raftq(*move, "--namespace", "shop")
    assert (code, "orders-b" in output, error) == (0, True, "")
    code, _, error = raftq(*move)
    assert code == 1
    assert "shop/orders-leader or staging/orders-leader" in error


@pytest.mark.parametrize("arguments", [(), ("--watch",), ("--watch", "--json"), ("move", "orders-leader")])
def test_agent_without_leader_services_says_how_to_switch_them_on(raftq, arguments):
    code, output, error = raftq("services", *arguments)
    assert (code, output) == (1, "")
    assert "leaderServices.enabled" in error


def test_options_before_move_would_have_no_effect(raftq, closed_address):
    code, _, error = raftq("services", "--server", f"http://{closed_address}", "move", "orders-leader")
    assert code == 2
    assert re.search(r"'--server'.*\bmove\b.*--help", error)


def test_move_without_agents_gives_the_command_for_the_kubeconfig(raftq, monkeypatch):
    monkeypatch.setattr(Client, "move_service", AsyncMock(side_effect=errors.Unreachable("refused")))
    code, _, error = raftq("services", "move", "orders-leader", "orders-b", "--namespace", "shop")
    assert code == Exit.UNAVAILABLE
    assert error.endswith("raftq --namespace AGENTS_NAMESPACE services move shop/orders-leader orders-b\n")


@pytest.mark.parametrize(
    ("annotations", "spec", "named"),
    [
        ({"kubectl.kubernetes.io/last-applied-configuration": "{}"}, {"type": "ClusterIP"}, []),
        ({}, {"type": "NodePort", "externalIPs": ["192.0.2.1"]}, ["NodePort", "externalIPs"]),
        ({"example.org/scheme": "https", "meta.helm.sh/release-name": "shop"}, {}, ["example.org/scheme"]),
    ],
)
def test_settings_that_clients_may_need_are_reported_as_omitted(annotations, spec, named):
    omitted = omitted_settings({"metadata": {"annotations": annotations}, "spec": spec})
    assert all(name in text for name, text in zip(named, omitted, strict=True))
