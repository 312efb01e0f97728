import pytest

from tools.grafana.panels import select


def test_labels_are_added_to_every_metric_of_a_query() -> None:
    selected = select('sum(rate(raftq_proposals_total{outcome="applied"}[5m])) / count(raftq_term)', 'namespace="a"')
    assert selected == (
        'sum(rate(raftq_proposals_total{namespace="a",outcome="applied"}[5m])) / count(raftq_term{namespace="a"})'
    )


def test_query_of_a_metric_that_no_agent_has_is_rejected() -> None:
    with pytest.raises(ValueError, match="raftq_terms"):
        select("max(raftq_terms)", 'namespace="a"')


def test_proxies_are_selected_by_their_own_label() -> None:
    assert select("raftq_proxy_connections", 'cluster="a"') == 'raftq_proxy_connections{proxy_cluster="a"}'
