"""Traps that leader election on Kubernetes fell into elsewhere. Each has a test:

 1. *All pods are killed at once.* `test_50_cluster_returns_with_all_data_after_all_pods_were_killed`
 2. *All pods return with new addresses, and DNS does not know them.*
    `test_pods_with_new_addresses_meet_again_after_a_dns_outage`
 3. *A label write of an old term arrives late.* `test_late_label_write_of_an_earlier_term_is_rejected`
 4. *A killed leader leaves its label.* `test_restarted_leader_removes_the_label_that_nobody_else_can_remove`
 5. *A leader that is terminating or out of reach delays the next one.*
    `test_terminating_leader_does_not_delay_the_next_label`, `test_lost_node_does_not_delay_the_next_label`
 6. *Services route to pods that are not ready, or members do not find each other before they are.*
    `unit/deploy/test_chart_services.py`
 7. *Readiness depends on a leader, and blocks the rollout that would bring one.*
    `test_pods_stay_ready_without_a_leader`, `test_rolling_restart_fails_no_request_and_keeps_all_data`
 8. *Open connections stay with the old leader.* `test_stopping_leader_closes_open_connections_and_fails_no_request`
 9. *The API is slow, half open, or rejects the agents.* `test_slow_api_does_not_delay_writes`,
    `test_leader_is_replaced_without_a_valid_token_and_labelled_afterwards`, and `test_api_away.py`
10. *The leader changes while the API is away.* `test_api_away.py`
11. *A frozen leader resumes, and acts on what it believed.* `test_resumed_leader_does_not_answer_as_one`
12. *One-way partitions, and leaders that change faster than labels.* `test_one_way_partition_moves_leadership`,
    `test_label_is_right_after_leadership_moved_faster_than_labels`
13. *Volumes of members that had left, even numbers, a wiped volume, a bootstrap in two halves.*
    `test_voters_follow_the_number_of_pods`, `test_member_with_a_wiped_volume_joins_again`,
    `test_pods_that_meet_late_bootstrap_one_cluster`
14. *A disruption budget for the leader alone blocks every drain.* `test_leader_can_be_evicted_but_no_second_pod`
15. *The port of the probes changes state without authentication.* `test_document_needs_the_token`,
    and `unit/api/test_auth.py` for every route
16. *A candidate never contends again after a failure.* `test_killed_leader_can_lead_again`
17. *v1 Endpoints, deprecated since Kubernetes 1.33.* `test_agents_have_the_documented_rights_only`
"""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from itertools import combinations

import pytest

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Answer
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, NAME, SELECTOR, Leader, Release
from tests.support.cluster.route_history import leaders
from tests.support.waiting import Unanswered, eventually

pytestmark = pytest.mark.long


def others(leader: Leader) -> list[str]:
    return [name for name in MEMBERS if name != leader.name]


def wait_replaced(release: Release, old: Leader) -> Leader:
    """Wait until another pod leads, and has the label alone."""
    release.wait_elected(old)
    leader = release.wait_correctly_labelled()
    assert leader.term > old.term
    return leader


def test_pods_with_new_addresses_meet_again_after_a_dns_outage(
    release: Release, writes: AcknowledgedWrites, faults: Faults
) -> None:
    before = {pod.address for pod in release.pods.values()}

    def started() -> bool:
        addresses = {pod.address for pod in release.pods.values()} - {None}
        return len(addresses) == len(MEMBERS) and not addresses & before

    with faults.control_plane("dns", "stop"):
        release.kubectl("delete", "pods", "--selector", SELECTOR, "--grace-period=1", "--wait=false")
        eventually(started, "three pods with new addresses")
    release.wait_settled()


def test_late_label_write_of_an_earlier_term_is_rejected(release: Release) -> None:
    """Also on a pod that had no label to remove: the fence changes it all the same."""
    old, seen = release.wait_settled(), release.pods
    release.wait_transferred(others(old)[0])
    leader = wait_replaced(release, old)
    release.wait_settled()
    for name in others(leader):
        late = {
            "uid": seen[name].uid,
            "resourceVersion": seen[name].resource_version,
            "labels": {"role": "leader"},
            "annotations": {"raftq.io/term": str(old.term)},
        }
        path = f"/api/v1/namespaces/{release.namespace}/pods/{name}"
        assert release.access.api("PATCH", path, {"metadata": late}).status == 409


def test_restarted_leader_removes_the_label_that_nobody_else_can_remove(
    release: Release, writes: AcknowledgedWrites, faults: Faults
) -> None:
    old = release.wait_settled()
    kill = faults.killer(release.namespace, [old.name])
    with faults.partitioned(*((f"{release.namespace}/{name}", "api") for name in others(old))):
        kill()
        eventually(lambda: not leaders(release.pods), "no pod with the leader label")
        eventually(release.leading, "a leader")
    release.wait_correctly_labelled()


def test_terminating_leader_does_not_delay_the_next_label(
    release: Release, writes: AcknowledgedWrites, faults: Faults
) -> None:
    old = release.wait_settled()
    with faults.frozen(release.namespace, old.name):
        release.kubectl("delete", "pod", old.name, "--wait=false")
        wait_replaced(release, old)
        assert release.pods[old.name].terminating
    release.wait_settled()


def test_pods_stay_ready_without_a_leader(release: Release, faults: Faults) -> None:
    """Watches for longer than three failed probes take."""
    release.wait_settled()
    pods = [f"{release.namespace}/{name}" for name in MEMBERS]
    with faults.partitioned(*combinations(pods, 2)):
        eventually(lambda: release.leading() is None, "no leader")
        end = time.monotonic() + 9.0
        while time.monotonic() < end:
            assert [name for name, pod in release.pods.items() if not pod.ready] == []
            time.sleep(0.1)
        assert release.leading() is None
    release.wait_settled()


def test_stopping_leader_closes_open_connections_and_fails_no_request(
    release: Release, writes: AcknowledgedWrites
) -> None:
    connection = release.client_access.connection(release.services[BY_LABEL], 10)

    def leader_that_keeps_it_open() -> Leader | None:
        """kube-proxy needs about a second to follow a change of labels."""
        connection.close()
        try:
            connection.request("GET", "/leader")
            response = connection.getresponse()
            word = json.loads(response.read())
        except (OSError, HTTPException) as error:
            raise Unanswered(repr(error)) from None
        serves = response.status == 200 and word["is_me"] and not response.will_close
        return Leader(word["id"], word["term"]) if serves else None

    def closed_after_a_response() -> bool:
        connection.request("GET", "/v1/data/none", headers={"Authorization": f"Bearer {release.token}"})
        response = connection.getresponse()
        response.read()
        assert response.status == 404
        return response.will_close

    old = eventually(leader_that_keeps_it_open, "a connection to the leader that stays open")
    release.kubectl("delete", "pod", old.name, "--wait=false")
    eventually(closed_after_a_response, "the leader to close the connection", every_s=0.01)
    wait_replaced(release, old)


def test_slow_api_does_not_delay_writes(
    release: Release, writes: AcknowledgedWrites, faults: Faults, figures: list[str]
) -> None:
    """The API server pauses for 5 s at a time. If writes depended on it, they would pause for as long."""
    before = release.wait_settled()
    with faults.slow_api_server(5000):
        pause = writes.wait_continued(time.monotonic(), writes=400)
    assert pause < 4
    assert release.wait_settled() == before
    figures.append(f"API slower by 5 s: longest pause of 400 writes {pause:.2f} s")


def test_leader_is_replaced_without_a_valid_token_and_labelled_afterwards(
    release: Release, writes: AcknowledgedWrites, faults: Faults
) -> None:
    """Without its ServiceAccount a pod's token is as good as expired, until the pod is replaced."""
    old = release.wait_settled()
    try:
        with release.without("serviceaccount", NAME):
            start = time.monotonic()
            faults.kill(release.namespace, [old.name])
            release.wait_elected(old)
            writes.wait_continued(start)
    finally:
        release.restart()


def test_resumed_leader_does_not_answer_as_one(release: Release, writes: AcknowledgedWrites, faults: Faults) -> None:
    """Requests that reached it while it was frozen are the first that it answers."""
    old = release.wait_settled()
    place = release.place(release.pods[old.name])

    def ask(path: str) -> Answer | None:
        try:
            return release.access.ask(place, "GET", path, timeout_s=30)
        except Unanswered:
            return None

    with ThreadPoolExecutor() as clients:
        with faults.frozen(release.namespace, old.name):
            start = time.monotonic()
            health = [clients.submit(ask, "/is-leader") for _ in range(5)]
            read = clients.submit(ask, "/leader")
            wait_replaced(release, old)
            eventually(lambda: time.monotonic() > start + 8, "eight seconds")
        assert not [answer for each in health if (answer := each.result()) and answer.status == 200]
        answer = read.result()
        assert answer is None or answer.status != 200 or not answer.json()["is_me"]


def test_one_way_partition_moves_leadership(release: Release, writes: AcknowledgedWrites, faults: Faults) -> None:
    """The others do not hear the leader, but it hears them."""
    old = release.wait_settled()
    leader, *followers = (f"{release.namespace}/{name}" for name in (old.name, *others(old)))
    with faults.partitioned(*((leader, follower) for follower in followers), one_way=True):
        wait_replaced(release, old)
        writes.wait_continued(time.monotonic())


def test_label_is_right_after_leadership_moved_faster_than_labels(
    release: Release, writes: AcknowledgedWrites, faults: Faults
) -> None:
    leader = release.wait_settled()
    with faults.slow_api_server(500):
        for _ in range(6):
            leader = release.wait_transferred(others(leader)[0])
    assert release.wait_settled().term >= leader.term


def test_member_with_a_wiped_volume_joins_again(release: Release, writes: AcknowledgedWrites) -> None:
    member = others(release.wait_settled())[0]

    before = release.status(member)["incarnation"]
    release.kubectl("delete", "pvc", f"data-{member}", "--wait=false")
    release.kubectl("delete", "pod", member)
    release.wait_settled()
    assert release.status(member)["incarnation"] != before
    eventually(lambda: set(release.status(member)["voters"]) == set(MEMBERS), "three voters as it sees them")


def test_leader_can_be_evicted_but_no_second_pod(release: Release, writes: AcknowledgedWrites) -> None:
    leader = release.wait_settled()
    eventually(lambda: release.evict(leader.name) == 201, "the budget to count all pods as ready")
    assert release.evict(others(leader)[0]) == 429


def test_killed_leader_can_lead_again(release: Release, writes: AcknowledgedWrites, faults: Faults) -> None:
    old = release.wait_settled()
    faults.kill(release.namespace, [old.name])
    wait_replaced(release, old)
    release.wait_settled()
    release.wait_transferred(old.name)
