"""Delays after requests that failed."""

import logging

import pytest

from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeUnauthorized, KubeUnreachable
from raftq_k8s.kube.retry_delays import RetryDelays
from raftq_k8s.util.control_loop import ControlLoop


@pytest.mark.parametrize(("error", "longest_s"), [(KubeUnreachable(), 0.8), (None, 0.8), (KubeForbidden(), 10.0)])
def test_rejected_requests_are_repeated_less_often(error: KubeError | None, longest_s: float) -> None:
    loop, delays = ControlLoop(logging.getLogger()), RetryDelays()
    last_s = [delays.after_failure(loop, error) for _ in range(9)][-1]
    assert 0.75 * longest_s <= last_s <= longest_s


@pytest.mark.parametrize(("error", "first_s"), [(KubeForbidden(), 1.0), (KubeUnauthorized(), 0.1)])
def test_long_delays_can_be_limited_to_one_kind_of_rejection(error: KubeError, first_s: float) -> None:
    delay_s = RetryDelays(rejection=KubeForbidden).after_failure(ControlLoop(logging.getLogger()), error)
    assert 0.75 * first_s <= delay_s <= first_s
