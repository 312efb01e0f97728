import pytest

from raftq_k8s.config.released_leases import ReleasedLease, parse_leases

ORDERS = ReleasedLease("orders", "orders-operator", "orders")


@pytest.mark.parametrize(
    "text",
    ["orders/orders-operator", " orders/orders-operator ,, orders/orders-operator\n", "\torders/orders-operator,"],
)
def test_lease_is_named_with_its_namespace(text):
    assert parse_leases(text) == (ORDERS,)


def test_pods_and_container_may_be_named():
    assert parse_leases("kube-system/injector-election  pods=cert-manager container=injector, a/b.c") == (
        ReleasedLease("kube-system", "injector-election", "cert-manager", "injector"),
        ReleasedLease("a", "b.c", "a"),
    )


def test_no_lease_is_named_by_default():
    assert parse_leases(" ") == ()


@pytest.mark.parametrize(
    "text",
    [
        "orders-operator",
        "Orders/operator",
        "orders/a/b",
        "orders/operator containers=a",
        "orders/operator container=",
        "kube-node-lease/worker-1",
        "a/b,a/b container=c",
        pytest.param(",".join(f"a/b{n}" for n in range(51)), id="too many"),
    ],
)
def test_mistakes_are_explained(text, snapshot):
    with pytest.raises(ValueError) as raised:  # noqa: PT011 (the snapshot checks the message)
        parse_leases(text)
    snapshot(str(raised.value))
