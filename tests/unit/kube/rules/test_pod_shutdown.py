"""The time that a container has between its stop signal and SIGKILL."""

import pytest

from raftq_k8s.kube.rules.pod_shutdown import pre_stop_s, time_to_stop_s


def runs(*command):
    return {"exec": {"command": [*command]}}


@pytest.mark.parametrize(
    ("hook", "seconds"),
    [
        (None, 0),
        ({"sleep": {"seconds": 5}}, 5),
        (runs("sleep", "5"), 5),
        (runs("/bin/sleep", "2.5s"), 3),
        (runs("/bin/sh", "-c", "sleep 1m;\n"), 60),
        (runs("bash", "-c", "exec /usr/bin/sleep 7"), 7),
        (runs("sh", "-c", "sleep 5; nginx -s quit"), None),
        (runs("sh", "-c", "sleep $DELAY"), None),
        (runs("sleep", "5", "5"), None),
        (runs("nosleep", "5"), None),
        ({"httpGet": {"port": 80}}, None),
    ],
)
def test_duration_of_a_hook_is_known_only_if_it_just_sleeps(hook, seconds):
    assert pre_stop_s({"lifecycle": {"preStop": hook}}) == seconds


@pytest.mark.parametrize(("grace_s", "hook_s", "left_s"), [(30, 5, 25), (30, 30, 2), (0, 0, 0), (300, 0, 300)])
def test_hook_uses_up_the_grace_period_except_for_two_seconds(grace_s, hook_s, left_s):
    container = {"lifecycle": {"preStop": {"sleep": {"seconds": hook_s}}}}
    assert time_to_stop_s({"terminationGracePeriodSeconds": grace_s}, container) == left_s
