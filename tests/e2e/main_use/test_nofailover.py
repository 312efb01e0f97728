"""A pod with `nofailover` has the longest log when the leader is lost."""

import time

import pytest

from tests.support.cluster.raftq_release import BY_LABEL, DIRECT
from tests.support.cluster.route_history import labelled_at
from tests.support.cluster.web_example import PORT, installed
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

EXCLUDED = "raftq-2"


def test_standby_with_a_shorter_log_gets_the_label_and_the_traffic(access, image, faults, figures):
    with installed(access, image, "--set-json=nofailover=[2]") as web:
        release = web.release
        leader = release.wait_settled()
        (standby,) = set(release.members) - {leader.name, EXCLUDED}
        services = [web.service, *(release.services[name]._replace(port=PORT) for name in (BY_LABEL, DIRECT))]

        def all_reach_standby():
            return all(release.json(service, "/", timeout_s=0.5)["pod"] == standby for service in services)

        with faults.partitioned((f"{release.namespace}/{leader.name}", f"{release.namespace}/{standby}")):
            release.put(release.place(release.pods[leader.name]), "key", "missed", timeout_s=10)
            assert release.status(EXCLUDED)["last_index"] > release.status(standby)["last_index"]
            with faults.frozen(release.namespace, leader.name):
                start = time.monotonic()
                eventually(all_reach_standby, "all Services to route to the standby")
                figures.append(f"leader lost while nofailover is ahead: served after {time.monotonic() - start:.1f} s")
        assert release.status(EXCLUDED)["elections"]["won"] > 0
        assert labelled_at(release.watch.pods.history, EXCLUDED, since=0.0) is None
