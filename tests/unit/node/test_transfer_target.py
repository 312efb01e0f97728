"""Who should lead next."""

import pytest

from raftq_k8s.node.transfer_target import Candidate, best_successor

WORST_LAST = [
    Candidate("raftq-2", preference=(5, True)),
    Candidate("raftq-1", preference=(5, False)),
    Candidate("raftq-0", preference=(4, True)),
    Candidate("raftq-9"),
    Candidate("raftq-10"),
    Candidate("raftq-8", outdated=True, preference=(9, True)),
    Candidate("raftq-7", last_tried=3.0),
    Candidate("raftq-6", last_tried=4.0),
    Candidate("raftq-5", terminating=True),
    Candidate("raftq-4", volume_full=True),
]


@pytest.mark.parametrize("count", range(1, len(WORST_LAST)))
def test_first_difference_decides(count):
    worse, better = WORST_LAST[count], WORST_LAST[count - 1]
    assert best_successor([worse, better]) == better.name


def test_there_may_be_no_successor():
    assert best_successor([]) is None
