import pytest

from tools.grafana.selection import Scope, joined, select

ORDERS = Scope('namespace="a"', "orders")


def test_function_of_raw_samples_is_applied_to_both_ways_of_naming_a_release() -> None:
    assert select('sum(rate(raftq_proposals_total{outcome="applied"}[5m]))', ORDERS) == (
        'sum((rate(raftq_proposals_total{namespace="a",raftq_cluster="orders",outcome="applied"}[5m])'
        ' or rate(raftq_proposals_total{namespace="a",cluster="orders",raftq_cluster="",outcome="applied"}[5m])))'
    )


def test_query_of_a_metric_that_no_agent_has_is_rejected() -> None:
    with pytest.raises(ValueError, match="raftq_terms"):
        select("max(raftq_terms)", ORDERS)


def test_proxies_are_selected_by_their_own_label() -> None:
    selected = select("last_over_time(raftq_proxy_connections[1h] offset 1m)", ORDERS)
    assert selected == 'last_over_time(raftq_proxy_connections{namespace="a",proxy_cluster="orders"}[1h] offset 1m)'


def test_joined_metrics_are_selected_only_by_their_namespace() -> None:
    selected = select(joined('timestamp(raftq_term) - raftq_members{kind="voter"}'), ORDERS)
    assert selected == 'timestamp(raftq_term{namespace="a"}) - raftq_members{namespace="a",kind="voter"}'
