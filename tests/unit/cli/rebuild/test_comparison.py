"""`volume_copies.py` explains the notation of the logs. `node/test_restored_volumes.py` has real members' logs."""

from itertools import permutations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from raftq_k8s.cli.rebuild.comparison import compare_copies, count_missing_writes
from tests.support.cli.volume_copies import memory_copy


def results(**logs):
    """Return the verdict of each copy, in the order of the verdicts."""
    return [describe(each) for each in compare_copies(memory_copy(name, log) for name, log in logs.items())]


def describe(verdict):
    if verdict.contained_in is None:
        return f"{verdict.copy.name} kept"
    return f"{verdict.copy.name} in {verdict.contained_in.name}"


def test_no_copies_have_no_verdicts():
    assert results() == []


def test_shorter_log_is_contained_in_the_longer_one():
    assert results(x="1:a", y="1:a 1:b 1:c", z="1:a 1:b") == ["y kept", "z in y", "x in y"]


def test_highest_term_does_not_keep_a_copy_that_lacks_writes():
    assert results(restarted="1:a 2: 3: 4:", newer="1:a 1:b") == ["restarted in newer", "newer kept"]


def test_of_equal_copies_the_highest_term_and_then_the_highest_index_is_kept():
    assert results(x="1:a 1: 1: 1:", y="1:a 2:", z="1:a 2: 2:") == ["z kept", "y in z", "x in z"]


def test_both_sides_of_a_fork_are_kept_with_the_higher_term_first():
    assert results(x="1:a 1:b 1:c 1:d", y="1:a 2: 2:e", z="1:a") == ["y kept", "x kept", "z in x"]


def test_compacted_writes_are_a_fork_if_the_other_log_has_later_terms_in_their_place():
    assert results(x="1:a 1:b 1:c |", y="1:a 2: 2:x 2:y") == ["y kept", "x kept"]


@pytest.mark.parametrize("compacted", ["1:a 3: 3:b |", "1:a 3: 3:b 3: |", "1:a 3: 3:b 3: 3: 3: |"])
def test_longer_log_of_a_former_leader_does_not_contain_a_later_compacted_write(compacted):
    assert results(x=compacted, y="1:a 2: 2:x 2:y 2:z") == ["x kept", "y kept"]


def test_snapshot_of_an_earlier_term_does_not_contain_a_later_compacted_write():
    assert results(x="1: 2: 2:a |", y="1: 1:a 1:a | 1:a=2") == ["x kept", "y kept"]


def test_different_writes_in_a_repeated_term_are_a_fork():
    assert results(x="1:a 2:b", y="1:a 2:c 2:d") == ["y kept", "x kept"]


def test_deletion_is_a_write():
    assert results(x="1:a 1:b 1:-b", y="1:a 1:b 2: 2:c") == ["y kept", "x kept"]


def test_overwritten_write_of_a_fork_keeps_its_copy():
    assert results(x="1:a=1 1:a=2 1:a=3", y="1:a=1 1:a=5 1:a=3 1:b") == ["y kept", "x kept"]


def test_copy_with_the_same_log_but_another_document_lacks_a_write():
    assert count_missing_writes(memory_copy("y", "1:a=2 | 1:b 1:c"), memory_copy("x", "1:a=1 | 1:b")) == 1


def test_copy_without_writes_is_contained_in_any_other():
    assert results(x="5:", y="1:a 1:b |") == ["x in y", "y kept"]


def test_first_kept_copy_is_the_one_that_contains_the_newest_log():
    """Figure 8 of the Raft paper: `x` has committed `b` in term 3, after the leader of term 2 had overwritten it."""
    verdicts = results(x="1:a 1:b 3:", y="1:a 1:b 1:uncommitted", z="1:a 2: 2:uncommitted")
    assert [each for each in verdicts if "kept" in each] == ["y kept", "z kept"]


def test_raft_order_decides_between_forks_that_both_contain_the_newest_log():
    verdicts = results(restarted="1:a 9:", x="1:a 1:b 1:c 1:d", y="1:a 2: 2:e")
    assert [each for each in verdicts if "kept" in each] == ["y kept", "x kept"]


def test_copies_of_different_clusters_are_never_compared():
    copies = [memory_copy("x", "1:a", "one"), memory_copy("y", "1:a", "two"), memory_copy("z", "1:a 1:b", "one")]
    assert [describe(each) for each in compare_copies(copies)] == ["z kept", "x in z", "y kept"]


@pytest.mark.parametrize(
    ("older", "newer", "verdict"),
    [
        ("1:a 1:b", "1:a 1:b / 1:c", "x in y"),
        ("1:a", "1:a 1:b / 1:c", "x kept"),
        ("1:a=1 | 1:b", "1:a=2 | 1:b 1:c", "x kept"),
        ("1:a=1 | 1:b", "1:a=2 | 1:b 1:c / 1:d", "x kept"),
        ("1:a 1:b", "1:a | 1:b 1:c", "x in y"),
        ("1:a 1:b", "1:a 1:b 1: |", "x in y"),
        ("1:a", "1:a 1:b | 1:c", "x kept"),
        ("1:a 1:hidden", "1:a 1:b 1:c | 1:d", "x kept"),
        ("1: 2:lost 2:", "1: 2:a | 2: 2:b", "x kept"),
        ("1:a 1:fork", "1:a 1:b 1:c / 1:d", "x kept"),
        ("1:a 3:fork", "1:a 2:b 2:c | 4:d", "x kept"),
        ("1:a 1:fork |", "1:a 1:b 1: |", "x kept"),
        ("1:a 1:b |", "1:a 1:b 1:c", "x kept"),
        ("1:a=1 1:a=2 1:a=3 /", "1:a=1 1:a=5 1:a=3 1:b", "x kept"),
    ],
)
def test_copy_is_dropped_only_if_the_documents_or_the_logs_up_to_its_last_write_agree(older, newer, verdict):
    assert verdict in results(x=older, y=newer)


def test_verdict_names_the_kept_copy_that_has_the_proof():
    assert "x in z" in results(x="1:a", y="1:a 1:b 3:c | 3:d", z="1:a 2:e 2: 2: 2:f")


def test_copy_that_is_kept_for_lack_of_proof_comes_last_despite_its_term():
    assert results(restarted="1:a 9:", newer="1:a 1:b 1:c | 1:d") == ["newer kept", "restarted kept"]


def test_copies_without_proof_can_contain_each_other():
    assert results(x="1:a", y="1:a 1:b", z="1:a 1:b 1:c | 1:d") == ["z kept", "x in y", "y kept"]


def test_missing_writes_are_counted_in_each_direction():
    one, other = memory_copy("x", "1:a 1:b 1:c 1: 1:d"), memory_copy("y", "1:a 2: 2:e")
    assert (count_missing_writes(one, other), count_missing_writes(other, one)) == (1, 3)
    assert count_missing_writes(one, one) == 0


# ----------------------------------------------------------------------------------------------------------- properties


@st.composite
def forked_logs(draw):
    """Draw logs, as lists of words, each of which continues a prefix of an earlier one. No key is written twice."""
    logs = [["1:"]]
    for number in range(draw(st.integers(1, 4))):
        log = draw(st.sampled_from(logs))
        log = log[: draw(st.integers(1, len(log)))]
        for is_write, is_new_term in draw(st.lists(st.tuples(st.booleans(), st.booleans()), max_size=4)):
            term = int(log[-1].partition(":")[0]) + is_new_term
            log.append(f"{term}:k{number}x{len(log)}" if is_write else f"{term}:")
        logs.append(log)
    return logs


def keys_of(log):
    return frozenset(word.partition(":")[2] for word in log) - {""}


def judge(logs):
    return compare_copies(memory_copy(str(number), " ".join(log)) for number, log in enumerate(logs))


@given(forked_logs())
def test_whole_logs_keep_one_copy_of_each_maximal_set_of_writes(logs):
    sets = set(map(keys_of, logs))
    verdicts = judge(logs)
    kept = [keys_of(logs[int(each.copy.name)]) for each in verdicts if each.contained_in is None]
    assert sorted(kept, key=sorted) == sorted((each for each in sets if not any(map(each.__lt__, sets))), key=sorted)


@given(forked_logs())
def test_first_kept_copy_has_all_writes_of_a_newest_log(logs):
    def position(log):
        return int(log[-1].partition(":")[0]), len(log)

    first = next(logs[int(each.copy.name)] for each in judge(logs) if each.contained_in is None)
    assert any(keys_of(first) >= keys_of(each) for each in logs if position(each) == max(map(position, logs)))


@st.composite
def compacted_logs(draw):
    """Draw forked logs, of which some have a snapshot."""
    logs = draw(forked_logs())
    for log in logs:
        log.insert(draw(st.integers(1, len(log))), draw(st.sampled_from(["|", "/", ""])))
    return logs


@given(compacted_logs())
@example([["1:", "2:lost", "2:"], ["1:", "2:a", "|", "2:", "2:b"]])
def test_dropped_copy_has_no_write_that_the_named_kept_copy_lacks(logs):
    verdicts = judge(logs)
    assert sorted(int(each.copy.name) for each in verdicts) == list(range(len(logs)))
    kept = [each.copy for each in verdicts if each.contained_in is None]
    for copy, container in verdicts:
        assert (container or copy) in kept
        assert keys_of(logs[int(copy.name)]) <= keys_of(logs[int((container or copy).name)])


@given(compacted_logs())
@example([["1:a", "3:", "3:", "|"], ["1:a", "2:", "2:x", "2:y"]])
def test_number_of_missing_writes_is_a_lower_bound(logs):
    copies = [(memory_copy("copy", " ".join(log)), keys_of(log)) for log in logs]
    for (copy, keys), (other, other_keys) in permutations(copies, 2):
        assert count_missing_writes(copy, other) <= len(other_keys - keys)
