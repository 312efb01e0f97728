from copy import replace

import pytest

from raftq_k8s.features.leader_services.candidates import candidates
from raftq_k8s.kube.objects import EndpointConditions, EndpointPort, PodReference
from tests.support.kube.workload import pod, slice_of

A, B = pod("orders-7d-a"), pod("orders-7d-b")


def names(*slices):
    return [each.pod.name for each in candidates(slices).values()]


def test_pods_of_all_slices_are_candidates_with_the_ports_of_their_slice():
    other = EndpointPort("http", 9090)
    found = candidates([slice_of("orders", A), slice_of("orders", B, ports=(other,))])
    assert {each.pod.name: each.ports for each in found.values()} == {A.pod.name: A.ports, B.pod.name: (other,)}


def test_slices_that_others_wrote_do_not_count():
    assert names(slice_of("orders", A, managed_by="raftq"), slice_of("orders", B)) == [B.pod.name]


def test_pod_with_two_ip_families_is_one_candidate():
    both = replace(A, addresses={"IPv4": "10.0.0.1", "IPv6": "fd00::1"})
    (found,) = candidates([slice_of("orders", both), slice_of("orders", both, address_type="IPv6")]).values()
    assert found.addresses == both.addresses


def test_endpoints_that_are_no_pods_do_not_count():
    machine = replace(A, pod=PodReference("vm", "uid-vm", "shop", kind="VirtualMachine"))
    assert names(slice_of("orders", machine)) == []


def test_readiness_is_known_although_unready_addresses_are_published():
    published = slice_of("orders", A)
    (endpoint,) = published.endpoints
    conditions = EndpointConditions(ready=True, serving=False)
    unready = replace(published, endpoints=(replace(endpoint, conditions=conditions),))
    (found,) = candidates([unready]).values()
    assert not found.serving


def test_missing_conditions_mean_ready():
    listed = slice_of("orders", A)
    (endpoint,) = listed.endpoints
    bare = replace(endpoint, conditions=EndpointConditions())
    (found,) = candidates([replace(listed, endpoints=(bare,))]).values()
    assert (found.serving, found.terminating) == (True, False)


@pytest.mark.parametrize(
    ("name", "workload"),
    [
        ("orders-7d9c5b6f4-x2x7k", "orders-7d9c5b6f4"),
        ("orders-0", "orders"),
        (f"{'o' * 47}-7d9c5b6f4ax2x7k", f"{'o' * 47}-7d9c5b6f4a"),
        (f"{'o' * 46}-7d9c5b6f4a-x2x7k", f"{'o' * 46}-7d9c5b6f4a"),
        (f"{'o' * 61}-0", "o" * 61),
    ],
)
def test_workload_is_known_by_the_name_of_its_pod(name, workload):
    """Kubernetes cuts long names off, with the hyphen."""
    assert pod(name).workload == workload
