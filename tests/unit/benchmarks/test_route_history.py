"""Tests the checks that the cluster tests apply to the history of leader labels and endpoints, without a cluster."""

import pytest

from tests.support.cluster.route_history import (
    RETAINED_S,
    Changed,
    Deleted,
    Endpoint,
    EndpointSlice,
    Event,
    Listed,
    Pod,
    bridging,
    is_bridge_settled,
    labelled_at,
    ready_pods_since,
    routed_at,
    two_addresses,
    two_endpoints,
    two_leaders,
)


def pod(name: str, role: str | None, version: int = 1, terminating: bool = False) -> Pod:
    return Pod(name, f"uid-{name}", str(version), role, "7", "10.0.0.1", "node", True, terminating, 0)


A_LEADS, A_FOLLOWS = pod("a", "leader"), pod("a", "follower", 2)
B_LEADS, B_FOLLOWS = pod("b", "leader", 3), pod("b", "follower")
START = Listed(1.0, (A_LEADS, B_FOLLOWS))


def test_moving_label_is_no_overlap() -> None:
    assert two_leaders([START, Changed(2.0, A_FOLLOWS), Changed(3.0, B_LEADS)]) == []


def test_two_labels_during_one_event_are_found() -> None:
    [found] = two_leaders([START, Changed(2.0, B_LEADS), Changed(2.0, A_FOLLOWS)])
    assert found == "a (term 7, resourceVersion 1) and b (term 7, resourceVersion 3)"


def test_two_labels_in_a_list_are_found() -> None:
    assert two_leaders([Listed(1.0, (A_LEADS, B_LEADS))])


def test_terminating_pod_counts() -> None:
    assert two_leaders([Listed(1.0, (pod("a", "leader", terminating=True), B_LEADS))])


def test_deleted_pod_does_not_count() -> None:
    assert two_leaders([START, Deleted(2.0, A_LEADS), Changed(3.0, B_LEADS)]) == []


def test_list_replaces_the_known_state() -> None:
    assert two_leaders([START, Listed(2.0, (B_LEADS,))]) == []


def test_time_of_a_label_is_that_of_its_event() -> None:
    history: list[Event[Pod]] = [START, Changed(2.0, A_FOLLOWS), Changed(3.0, B_LEADS), Changed(4.0, B_LEADS)]
    assert labelled_at(history, "b", since=1.5) == 3.0
    assert labelled_at(history, "a", since=1.5) is None


def behind(service: str, *pods: str, part: str = "1", ready: bool = True, by_agents: bool = False) -> EndpointSlice:
    endpoints = tuple(Endpoint(name, f"10.0.0.{number}", ready) for number, name in enumerate(pods))
    return EndpointSlice(f"{service}-{part}", service, "IPv4", endpoints, by_agents)


def test_two_pods_in_slices_of_one_service_are_found() -> None:
    history = [Changed(1.0, behind("leader", "a")), Changed(2.0, behind("leader", "b", part="2"))]
    assert two_endpoints(history, "leader") == ["2.000 leader: a and b"]


def test_one_pod_with_two_ip_families_is_no_overlap() -> None:
    history = [Changed(1.0, behind("leader", "a")), Changed(2.0, behind("leader", "a", part="ipv6"))]
    assert two_endpoints(history, "leader") == []


def test_pods_behind_other_services_do_not_count() -> None:
    history = [Changed(1.0, behind("leader", "a")), Changed(2.0, behind("all", "a", "b"))]
    assert two_endpoints(history, "leader") == []


def test_two_pods_are_excused_for_a_minute_after_the_api_returned() -> None:
    history = [Changed(2.0, behind("leader", "a", "b"))]
    assert two_endpoints(history, "leader", api_returned_at=[1.0]) == []
    assert two_endpoints(history, "leader", api_returned_at=[3.0]) == ["2.000 leader: a and b"]
    assert two_endpoints(history, "leader", api_returned_at=[-119.0]) == ["2.000 leader: a and b"]


def test_two_addresses_that_agents_write_are_never_excused() -> None:
    history = [Changed(2.0, behind("leader", "a", "b", by_agents=True))]
    assert two_endpoints(history, "leader", api_returned_at=[1.0]) == ["2.000 leader: a and b"]


def bridge(*pods: str) -> EndpointSlice:
    return behind("leader", *pods, by_agents=True)._replace(name="raftq-bridge-0-ipv4")


def test_bridge_may_add_a_second_pod_to_a_service() -> None:
    history = [Changed(1.0, behind("leader", "a")), Changed(2.0, bridge("b"))]
    assert two_endpoints(history, "leader") == two_addresses(history) == []


def test_bridge_does_not_excuse_two_pods_in_the_slices_of_kubernetes() -> None:
    history = [Changed(1.0, bridge("b")), Changed(2.0, behind("leader", "a", "b"))]
    assert two_endpoints(history, "leader") == ["2.000 leader: a and b"]


def test_two_addresses_are_found_only_in_slices_of_the_agents() -> None:
    both = (bridge("a", "b"), behind("all", "a", "b"))
    expected = ["1.000 raftq-bridge-0-ipv4: 10.0.0.0 and 10.0.0.1"]
    assert two_addresses([Listed(1.0, both)]) == two_addresses([Changed(1.0, each) for each in both]) == expected


def test_only_a_slice_of_the_bridge_with_an_address_is_bridging() -> None:
    parts = (bridge("a"), bridge(), behind("direct", "a", by_agents=True), bridge("a")._replace(by_agents=False))
    assert bridging({str(number): each for number, each in enumerate(parts)}) == parts[:1]


def test_empty_bridge_is_settled_at_once() -> None:
    assert is_bridge_settled([Changed(1.0, bridge("a")), Changed(2.0, bridge())], "b", now=2.0)


def test_bridge_with_a_former_leader_is_never_settled() -> None:
    assert not is_bridge_settled([Changed(1.0, bridge("a"))], "b", now=1000.0)


def test_bridge_with_the_leader_is_settled_once_the_address_has_stayed() -> None:
    history = [Changed(1.0, bridge("a")), Changed(3.0, behind("leader", "a"))]
    assert not is_bridge_settled(history, "a", now=RETAINED_S)
    assert is_bridge_settled(history, "a", now=1.0 + RETAINED_S)


@pytest.mark.parametrize(
    ("conditions", "ready", "draining"),
    [
        ({}, True, False),
        ({"ready": False, "serving": True, "terminating": True}, False, True),
        ({"ready": False, "serving": False, "terminating": True}, False, False),
        ({"ready": False, "serving": False, "terminating": False}, False, False),
    ],
)
def test_endpoint_drains_while_it_is_terminating_and_serving(
    conditions: dict[str, bool], ready: bool, draining: bool
) -> None:
    shown = {"addresses": ["10.0.0.1"], "conditions": conditions, "targetRef": {"name": "a"}}
    assert Endpoint.of(shown) == Endpoint("a", "10.0.0.1", ready, draining)


def test_moment_without_a_ready_endpoint_is_found() -> None:
    parts = (behind("leader"), behind("leader", "a"), bridge("b"), behind("leader", "a", ready=False), bridge())
    history = [Changed(float(at), each) for at, each in enumerate(parts)]
    assert ready_pods_since(history, "leader", since=1.5) == [{"a"}, {"a", "b"}, {"b"}, set()]


def test_pod_is_routed_to_when_its_endpoint_is_ready() -> None:
    history = [Changed(2.0, behind("leader", "a", ready=False)), Changed(3.0, behind("leader", "a"))]
    assert routed_at(history, "leader", "a", since=1.0) == 3.0
