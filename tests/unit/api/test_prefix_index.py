"""The index finds the same watches as a comparison of every key with every prefix."""

from hypothesis import given
from hypothesis import strategies as st

from raftq_k8s.api.prefix_index import PrefixIndex

TEXT = st.text("ab/é🔑", max_size=4)


@given(st.lists(st.tuples(TEXT, st.booleans()), max_size=30), st.lists(TEXT | st.none(), max_size=3))
def test_index_finds_each_remaining_watch_that_matches_once(watches, keys):
    index = PrefixIndex()
    for number, (prefix, _) in enumerate(watches):
        index.add(prefix, number)
        assert number in index.watching([prefix])
    expected = []
    for number, (prefix, has_ended) in enumerate(watches):
        if has_ended:
            index.remove(prefix, number)
        elif any(key is None or key.startswith(prefix) for key in keys):
            expected.append(number)
    assert sorted(index.watching(keys)) == expected
