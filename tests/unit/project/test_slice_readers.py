"""The three readers of EndpointSlices by which the tests judge a route."""

import pytest

from tests.support.slice_readers import KUBERNETES_ONLY, PER_SLICE, READERS, UNION, Readers


def bridged(*, kubernetes: set[str], bridge: set[str]) -> Readers[str]:
    readers: Readers[str] = Readers()
    readers.apply("web-abcde", "web", kubernetes, by_agents=False)
    readers.apply("bridge", "web", bridge, by_agents=True)
    return readers


def test_unknown_service_has_no_addresses() -> None:
    assert bridged(kubernetes={"a"}, bridge={"b"}).views("other") == {reader: set() for reader in READERS}


def test_only_the_kubernetes_only_reader_ignores_the_agents_slices() -> None:
    readers = bridged(kubernetes={"a"}, bridge={"b"})

    assert readers.views("web") == {UNION: {"a", "b"}, PER_SLICE: {"a", "b"}, KUBERNETES_ONLY: {"a"}}


def test_per_slice_reader_drops_an_address_that_the_agents_slice_loses() -> None:
    readers = bridged(kubernetes={"a"}, bridge={"a"})

    readers.apply("bridge", "web", set(), by_agents=True)

    assert readers.views("web") == {UNION: {"a"}, PER_SLICE: set(), KUBERNETES_ONLY: {"a"}}


def test_per_slice_reader_drops_an_address_that_kubernetes_slice_loses() -> None:
    readers = bridged(kubernetes={"a"}, bridge={"a"})

    readers.apply("web-abcde", "web", {"b"}, by_agents=False)

    assert readers.views("web") == {UNION: {"a", "b"}, PER_SLICE: {"b"}, KUBERNETES_ONLY: {"b"}}


def test_update_that_changes_no_address_restores_a_dropped_one() -> None:
    readers = bridged(kubernetes={"a"}, bridge={"a"})
    readers.apply("bridge", "web", set(), by_agents=True)

    readers.apply("web-abcde", "web", {"a"}, by_agents=False)

    assert readers.views("web")[PER_SLICE] == {"a"}


def test_update_of_an_empty_slice_drops_nothing() -> None:
    readers = bridged(kubernetes={"a"}, bridge=set())

    readers.apply("bridge", "web", set(), by_agents=True)

    assert readers.views("web") == {reader: {"a"} for reader in READERS}


@pytest.mark.parametrize("reader", [UNION, PER_SLICE])
def test_slice_takes_its_addresses_along_to_another_service(reader: str) -> None:
    readers = bridged(kubernetes={"a"}, bridge={"b"})

    readers.apply("bridge", "other", {"b"}, by_agents=True)

    assert (readers.views("web")[reader], readers.views("other")[reader]) == ({"a"}, {"b"})


def test_view_is_not_changed_by_later_events() -> None:
    readers = bridged(kubernetes={"a"}, bridge=set())
    earlier = readers.views("web")

    readers.apply("web-abcde", "web", {"b"}, by_agents=False)

    assert earlier == {reader: {"a"} for reader in READERS}
