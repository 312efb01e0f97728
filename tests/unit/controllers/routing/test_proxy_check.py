"""The leader reports its proxy only after that has had no leader for some time."""

import pytest

from raftq_k8s.controllers.routing.proxy_check import TOLERANCE_S, ProxyHistory, find_metrics_port


@pytest.mark.parametrize(
    ("arguments", "port"),
    [
        ([], None),
        (["proxy", "--listen=:17080", "--port=8080"], None),
        (["proxy", "--metrics-listen=:7481", "--wait=5"], 7481),
        (["proxy", "--metrics-listen=:7481", "--metrics-listen", "[::]:9000"], 9000),
    ],
)
def test_metrics_port_is_the_last_one_in_the_arguments(arguments, port):
    assert find_metrics_port(arguments) == port


@pytest.mark.parametrize(
    ("checks", "is_lost"),
    [
        ({0: True}, False),
        ({0: True, 0.1: True, 0.2: True, TOLERANCE_S - 0.1: True}, False),
        ({0: True, TOLERANCE_S: True}, True),
        ({0: True, 1: False, 2: True, TOLERANCE_S + 1: True}, False),
        ({0: True, TOLERANCE_S: True, TOLERANCE_S + 1: False}, False),
    ],
    ids=["start", "burst of checks", "lasting", "interrupted", "repaired"],
)
def test_proxy_is_lost_only_while_it_keeps_lacking_a_leader(checks, is_lost):
    history = ProxyHistory()
    for now, lacks_leader in checks.items():
        history.observe(now, lacks_leader=lacks_leader)
    assert history.is_lost == is_lost
