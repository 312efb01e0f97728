"""Tests what the three readers make of a watched history of EndpointSlices, without a cluster."""

import pytest

from tests.support.cluster.reader_history import Backend, Frontend, Gap, final_views, gaps
from tests.support.cluster.route_history import Changed, Deleted, Endpoint, EndpointSlice, Event, Listed
from tests.support.slice_readers import KUBERNETES_ONLY, PER_SLICE, READERS, UNION

A, B = Endpoint("a", "10.0.0.1", ready=True), Endpoint("b", "10.0.0.2", ready=True)
DRAINING_A, UNREADY_A = A._replace(ready=False, draining=True), A._replace(ready=False)
WEB = Frontend("web", "IPv4")


def kubernetes(*endpoints: Endpoint) -> EndpointSlice:
    return EndpointSlice("web-x7k2p", "web", "IPv4", endpoints)


def bridge(*endpoints: Endpoint) -> EndpointSlice:
    return EndpointSlice("raftq-bridge-0-ipv4", "web", "IPv4", endpoints, by_agents=True)


def changes(*parts: EndpointSlice) -> list[Event[EndpointSlice]]:
    """Return a history in which the time of each change is its position."""
    return [Changed(float(at), part) for at, part in enumerate(parts)]


def pods(history: list[Event[EndpointSlice]], frontend: Frontend = WEB) -> dict[str, set[str]]:
    return {reader: {each.pod for each in view} for reader, view in final_views(history)[frontend].items()}


def test_bridge_that_keeps_the_former_leader_causes_no_extra_gap() -> None:
    history = changes(kubernetes(A), bridge(A), kubernetes(), kubernetes(B), bridge())
    assert pods(history) == {reader: {"b"} for reader in READERS}
    assert gaps(history) == [Gap("web", KUBERNETES_ONLY, 2.0, 3.0), Gap("web", PER_SLICE, 2.0, 3.0)]
    assert gaps(history, only_extra=True) == []


def test_bridge_that_withdraws_the_new_leader_leaves_the_per_slice_reader_empty() -> None:
    history = changes(kubernetes(A), bridge(B), kubernetes(), kubernetes(B), bridge())
    assert pods(history) == {UNION: {"b"}, PER_SLICE: set(), KUBERNETES_ONLY: {"b"}}
    assert gaps(history, only_extra=True) == [Gap("web", PER_SLICE, 4.0, None)]


def test_extra_gap_is_found_although_a_later_write_ends_it() -> None:
    history = changes(kubernetes(A), bridge(A), bridge(), kubernetes(A))
    assert gaps(history, only_extra=True) == [Gap("web", PER_SLICE, 2.0, 3.0)]


@pytest.mark.parametrize(
    ("later", "extra"),
    [([(2.1, ())], []), ([], [(2.0, None)]), ([(2.1, (A,))], [(2.0, 2.1)]), ([(9.0, ())], [(2.0, 9.0)])],
    ids=["Kubernetes follows", "it does not", "it publishes the pod again", "it follows much later"],
)
def test_leader_may_withdraw_its_own_endpoint_only_just_before_kubernetes_does(later, extra) -> None:
    published = EndpointSlice("raftq-leader-x7k2p", "raftq-leader", "IPv4", (A,))
    own = published._replace(name="raftq-bridge-15-ipv4", by_agents=True)
    history = changes(published, own, own._replace(endpoints=()))
    history += [Changed(at, published._replace(endpoints=endpoints)) for at, endpoints in later]
    assert [(each.start, each.end) for each in gaps(history, only_extra=True)] == extra


def test_deletion_of_a_slice_withdraws_its_address() -> None:
    history = [*changes(kubernetes(A), bridge(A)), Deleted(2.0, bridge(A))]
    assert gaps(history, only_extra=True) == [Gap("web", PER_SLICE, 2.0, None)]


def test_slice_that_moves_to_another_service_withdraws_its_address() -> None:
    history = changes(kubernetes(A), bridge(A), bridge(A)._replace(service="other"))
    assert gaps(history, only_extra=True) == [Gap("web", PER_SLICE, 2.0, None)]


def test_withdrawal_of_a_pod_that_kubernetes_publishes_as_draining_is_an_extra_gap() -> None:
    history = changes(kubernetes(DRAINING_A), bridge(DRAINING_A), bridge())
    assert gaps(history, only_extra=True) == [Gap("web", PER_SLICE, 2.0, None)]


def test_withdrawal_of_a_pod_that_kubernetes_publishes_as_unready_is_no_extra_gap() -> None:
    assert gaps(changes(kubernetes(A), bridge(A), kubernetes(UNREADY_A), bridge()), only_extra=True) == []


def test_replaced_pod_is_another_backend() -> None:
    history = changes(bridge(A), kubernetes(A._replace(address="10.0.0.9")), bridge())
    assert final_views(history)[WEB] == {reader: {Backend("a", "10.0.0.9")} for reader in READERS}


def test_endpoint_of_one_ip_family_does_not_hide_a_gap_in_the_other() -> None:
    ipv6 = EndpointSlice("web-9qz4m", "web", "IPv6", (A._replace(address="fd00::1"),))
    assert gaps(changes(ipv6, kubernetes(A), bridge(A), bridge()), only_extra=True) == [
        Gap("web", PER_SLICE, 3.0, None)
    ]


@pytest.mark.parametrize(
    ("service", "name"),
    [("raftq-leader-direct", "raftq-leader-direct-ipv4"), ("orders-leader", "orders-leader-raftq-ipv4")],
)
def test_all_readers_see_the_direct_route_and_leader_services(service: str, name: str) -> None:
    history = changes(EndpointSlice(name, service, "IPv4", (A,), by_agents=True))
    assert pods(history, Frontend(service, "IPv4")) == {reader: {"a"} for reader in READERS}


def test_kubernetes_only_reader_ignores_an_agents_slice_that_is_not_named_after_its_service() -> None:
    assert pods(changes(bridge(A)._replace(name="raftq-web-ipv4")))[KUBERNETES_ONLY] == set()


def test_list_is_not_blamed_for_a_loss_that_the_watch_did_not_see() -> None:
    """In between, Kubernetes may have dropped the address, and published it again after the bridge withdrew it."""
    history = [*changes(kubernetes(A), bridge(A)), Listed(2.0, (kubernetes(A), bridge()))]
    assert gaps(history, only_extra=True) == []


def test_list_does_not_hide_an_earlier_extra_gap() -> None:
    history = [*changes(kubernetes(A), bridge(A), bridge()), Listed(3.0, (kubernetes(A), bridge()))]
    assert gaps(history, only_extra=True) == [Gap("web", PER_SLICE, 2.0, 3.0)]


def test_slice_that_a_list_lacks_is_gone() -> None:
    assert pods([*changes(kubernetes(A)), Listed(1.0, ())]) == {reader: set() for reader in READERS}


def test_gap_that_has_not_ended_lasts_until_now() -> None:
    assert [Gap("web", UNION, 1.0, end).seconds(now=5.0) for end in (2.0, None)] == [1.0, 4.0]
