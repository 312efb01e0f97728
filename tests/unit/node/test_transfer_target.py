"""Who should lead next."""

import pytest

from raftq_k8s.node.transfer_target import TransferTarget, best_successor

WORST_LAST = [
    TransferTarget("raftq-2", preference=(5, True)),
    TransferTarget("raftq-1", preference=(5, False)),
    TransferTarget("raftq-0", preference=(4, True)),
    TransferTarget("raftq-9"),
    TransferTarget("raftq-10"),
    TransferTarget("raftq-8", outdated=True, preference=(9, True)),
    TransferTarget("raftq-7", last_tried=3.0),
    TransferTarget("raftq-6", last_tried=4.0),
    TransferTarget("raftq-5", terminating=True),
    TransferTarget("raftq-4", volume_full=True),
]


@pytest.mark.parametrize("count", range(1, len(WORST_LAST)))
def test_first_difference_decides(count):
    worse, better = WORST_LAST[count], WORST_LAST[count - 1]
    assert best_successor([worse, better]) == better.name


def test_there_may_be_no_successor():
    assert best_successor([]) is None
