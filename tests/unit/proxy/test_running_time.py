from raftq_k8s.proxy.leader_watch import POLL_TIMEOUT_S
from raftq_k8s.proxy.running_time import TICK_S, RunningTime


def test_time_passes_normally_while_the_proxy_runs():
    time = RunningTime(100)
    assert [time.read(100 + step * TICK_S) for step in range(1, 41)][-1] == 40 * TICK_S


def test_freezes_of_any_length_do_not_use_up_the_timeout_of_a_poll():
    time = RunningTime(0)
    assert [time.read(now) for now in (10, 600, 7200)][-1] < POLL_TIMEOUT_S
