"""Label controllers with a fake Kubernetes API that fails, hangs and is written to by others."""

import asyncio
import contextlib
import logging
from copy import replace
from itertools import groupby
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import msgspec
import pytest

from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pod_model import PodSet
from raftq_k8s.controllers.pods.controller import PodController
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.controllers.routing.label import LabelController, LabelTimings
from raftq_k8s.controllers.routing.role import RoutingRole
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.objects import ObjectMeta
from raftq_k8s.kube.resources import POD_METADATA
from raftq_k8s.status.change_reasons import CHANGE_REASONS
from tests.support.kube.fake_leadership import VOTERS, FakeApplication, FakeNode, NoHold
from tests.support.kube.logged import logged
from tests.support.kube.operators import context_of_fakes

FAST = LabelTimings(check=0.05, retry=0.005, retry_cap=0.02, rejected=0.02, rejected_cap=0.04, clear=0.3, release=1)
SERVICE = "raftq-leader"
PATIENT = LabelTimings(
    check=60, endpoints=0.01, retry=0.005, retry_cap=0.02, rejected=60, rejected_cap=60, clear=0.3, release=1
)


class Member:
    """A node with its label controller."""

    def __init__(self, api, name, timings=FAST, uid=None, application=None):
        self.node = FakeNode()
        self.client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=1)
        self.deletions = []
        self.listed = []
        readiness = MagicMock(pod=lambda name: SimpleNamespace(labels={"app": "raftq"}))
        controllers = {MemberController: Mock(), PodReadiness: readiness, RoutingRole: NoHold(self.node)}
        context = context_of_fakes(
            self.client,
            self.node,
            controllers,
            {"member": name, "pod_uid": uid},
            discovery=SimpleNamespace(pods_listed=lambda names: self.listed.append(sorted(names))),
            begin_shutdown=lambda reason: self.deletions.append(name),
            application=application,
        )
        controllers[PodController] = PodController(context)
        self.controller = LabelController(context, timings)
        self.task = None

    def start(self):
        self.task = asyncio.create_task(self.controller.run())
        return self

    async def end(self):
        if self.task:
            self.task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self.task
        await self.client.close()


@pytest.fixture
async def members(api):
    made = []

    def make(name, timings=FAST, uid=None, application=None):
        made.append(Member(api, name, timings, uid, application))
        return made[-1]

    yield make
    for member in made:
        await member.end()
    assert api.most_labelled_at_once() <= 1


def roles(api):
    return [api.role(name) for name in VOTERS]


async def test_elected_node_fences_its_peers_and_labels_itself(api, members):
    api.touch("raftq-1", labels={"role": "leader"}, annotations={"raftq.io/term": "4", "raftq.io/cluster": "c"})
    member = members("raftq-0", PATIENT).start()
    await member.node.lead(5)
    await api.until(lambda: member.controller.lag.count)

    assert roles(api) == ["leader", "follower", "follower"]
    assert [api.term(name) for name in VOTERS] == ["5", "5", "5"]
    assert api.patches[-1][0] == "raftq-0"
    assert member.controller.labelled_leaders == 1
    assert 0 < member.controller.lag.total < 20


async def test_new_leader_without_the_api_does_not_count_what_it_saw_as_a_follower(api, members):
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: member.controller.labelled_leaders == 0 and not member.controller.pending)
    api.refuse = lambda request: 503
    await member.node.lead(5)
    await api.until(lambda: member.controller.pending)
    assert member.controller.labelled_leaders is None


async def test_steady_state_causes_no_writes(api, members):
    controllers = [members(name).start() for name in VOTERS]
    await controllers[0].node.lead(5)
    await api.until(lambda: api.labelled() and not any(member.controller.pending for member in controllers))
    written = len(api.patches)
    looks = len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 9)
    assert len(api.patches) == written


async def test_label_of_a_previous_process_is_removed_before_the_start(api, members):
    api.touch("raftq-0", labels={"role": "leader"}, annotations={"raftq.io/term": "4"})
    member = members("raftq-0", replace(FAST, clear=60))
    await member.controller.clear_own_label()
    assert api.role("raftq-0") == "follower"
    assert api.term("raftq-0") == "4"


@pytest.mark.parametrize("failure", ["frozen", "forbidden", "broken"])
async def test_start_waits_for_the_api_for_a_limited_time(api, members, failure):
    if failure == "frozen":
        api.freeze()
    api.refuse = lambda request: {"forbidden": 403, "broken": 503}.get(failure)
    async with asyncio.timeout(10):
        await members("raftq-0").controller.clear_own_label()


async def test_deposed_leader_removes_its_label(api, members):
    member = members("raftq-0", PATIENT).start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled())
    await api.until(lambda: member.controller.lag.count)
    looks = len(api.statuses("GET"))
    await member.node.follow(6)
    await api.until(lambda: not api.labelled() and not member.controller.pending)
    assert api.role("raftq-0") == "follower"
    assert len(api.statuses("GET")) == looks, "no look was needed to step back"


async def test_deposed_leader_that_cannot_list_the_pods_removes_its_label(api, members):
    member = members("raftq-0", replace(PATIENT, retry=60, retry_cap=60)).start()
    await member.node.lead(5)
    await api.until(lambda: member.controller.lag.count and not member.controller.pending)
    api.refuse = lambda request: 503 if request.method == "GET" else None
    member.controller.pod_changed("raftq-1", None)
    await api.until(lambda: ("GET", "pods", 503) in api.requests)
    await member.node.follow(6)
    await api.until(lambda: not api.labelled())


async def test_label_follows_the_leader(api, members):
    controllers = [members(name).start() for name in VOTERS]
    for term in range(1, 13):
        await controllers[term % 3].node.lead(term)
        await api.until(lambda winner=VOTERS[term % 3]: api.labelled() == {winner})
        await controllers[term % 3].node.follow(term)
    await api.until(lambda: not api.labelled())


async def test_old_leader_steps_down_at_a_higher_term(api, members):
    old, new = members("raftq-0").start(), members("raftq-1").start()
    await old.node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    await new.node.lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"})
    await api.until(lambda: old.node.observed and old.controller.pending)
    assert old.node.observed[0] == 6


async def test_fence_wins_over_an_earlier_label_write(api, members):
    """The newer leader's fence of our pod lands while our own label write is under way."""

    def overtake(request, body):
        if body and body["metadata"]["labels"]["role"] == "leader":
            api.touch("raftq-0", labels={"role": "follower"}, annotations={"raftq.io/term": "6"})

    api.before = overtake
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: member.node.observed)
    assert member.node.observed[0] == 6
    assert not any(api.history)


async def test_no_label_is_written_after_a_change_of_role(api, members):
    deposed = []

    def depose(request, body):
        if body and body["metadata"]["labels"]["role"] == "follower":
            deposed.append(asyncio.create_task(member.node.follow(6)))

    member = members("raftq-0").start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)
    api.before = depose
    await member.node.lead(5)
    await api.until(lambda: api.role("raftq-1") == "follower" and not member.controller.pending)
    assert not any(api.history)


async def test_write_is_withheld_if_the_role_changed_since_the_decision(api, members):
    member = members("raftq-0")
    node = member.node
    status = node.status

    def status_then_lose_quorum():
        if api.requests:  # it has looked, and decides now
            asyncio.get_running_loop().call_soon(setattr, node, "quorum", False)
        return status()

    node.status = status_then_lose_quorum
    await node.lead(5)
    member.start()
    await api.until(lambda: member.controller.writes["withheld"] == 2)
    await api.until(lambda: api.role("raftq-0") == "follower")
    assert {name for name, _ in api.patches} == {"raftq-0"}


async def test_pod_is_read_again_after_a_lost_response(api, members):
    deposed = []

    def hang_up(request, body):
        api.lose_answers = bool(body) and body["metadata"]["labels"]["role"] == "leader"
        if api.lose_answers:
            deposed.append(asyncio.create_task(member.node.follow(6)))

    api.touch("raftq-0", labels={"role": "follower"})
    api.before = hang_up
    never = LabelTimings(check=60, retry=60, retry_cap=60)
    member = members("raftq-0", never).start()
    await member.node.lead(5)
    await api.until(lambda: frozenset({"raftq-0"}) in api.history)
    await api.until(lambda: not api.labelled())


async def test_leader_whose_quorum_has_expired_is_not_labelled(api, members):
    """A process that was frozen still has its leadership state from before."""
    member = members("raftq-0")
    member.node.quorum = False
    await member.node.lead(5)
    member.start()
    await api.until(lambda: len(api.statuses("GET")) > 2)
    assert not any(api.history)
    assert not any("annotations" in patch["metadata"] for _, patch in api.patches)


async def test_conflicting_changes_are_read_again(api, members):
    touched = []

    def touch(request, body):
        name = request.match_info.get("name")
        if request.method == "PATCH" and touched.count(name) < 2:
            touched.append(name)
            api.touch(name)

    api.before = touch
    member = members("raftq-0", PATIENT).start()
    await member.node.lead(5)
    await api.until(lambda: member.controller.writes["conflict"] == 6 and api.labelled() == {"raftq-0"})
    assert api.requests.count(("GET", "pods", 200)) == 3, "after each conflict on its own pod, too"


async def test_endless_conflicts_are_retried_with_delays(api, members):
    def touch(request, body):
        if request.method == "PATCH":
            api.touch(request.match_info["name"])

    api.touch("raftq-0", labels={"app": "raftq", "role": "leader"})
    api.before = touch
    member = members("raftq-0", PATIENT)
    await member.controller.clear_own_label()
    # 0.3 s with pauses of 5, 10 and then up to 20 ms between the tries.
    assert member.controller.writes["conflict"] < 60


async def test_missing_pod_does_not_delay_the_label(api, members):
    api.delete("raftq-2")
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    assert member.controller.writes["gone"] == 1
    looks = len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 5)
    assert member.controller.writes["gone"] == 1, "asked once a term"

    api.create("raftq-2")
    await api.until(lambda: api.term("raftq-2") == "5")
    assert api.role("raftq-2") == "follower"


async def test_pods_are_listed_after_the_election(api, members):
    """A list from before may lack the pod of a former leader."""
    elections = []

    def elect(request, body):
        if request.method == "PATCH" and not elections:
            api.create("raftq-3")
            elections.append(asyncio.create_task(member.node.lead(5)))

    api.before = elect
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: api.labelled() == {"raftq-0"})
    names = [name for name, _ in api.patches]
    assert (names[0], sorted(names[1:4]), names[4]) == ("raftq-0", ["raftq-1", "raftq-2", "raftq-3"], "raftq-0")


async def follow_leader_of_term_4(api, member, leader):
    """The watch shows that raftq-0 was fenced, and the pods are listed."""
    await member.node.follow(4, leader)
    for name in VOTERS:
        role = "leader" if name == "raftq-1" else "follower"
        api.touch(name, labels={"role": role}, annotations={"raftq.io/term": "4", "raftq.io/cluster": "c"})
    lists = len(member.listed)
    member.controller.pod_changed("raftq-0", PodSet("raftq", "").pod(await member.client.get(POD_METADATA, "raftq-0")))
    await api.until(lambda: len(member.listed) > lists and not member.controller.pending)


async def test_successor_needs_no_list_before_its_label(api, members):
    """It made one after the election of the previous leader, when the watch showed the new term on its pod."""
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)
    await follow_leader_of_term_4(api, member, "raftq-1")

    api.refuse = lambda request: 503 if request.method == "GET" else None
    await member.node.lead(5)
    await api.until(lambda: member.controller.lag.count)
    assert roles(api) == ["leader", "follower", "follower"]


async def test_leader_of_a_term_that_a_person_wrote_does_not_make_a_list_count(api, members):
    """Raft knows no leader of that term, so a pod that the list lacks may be labelled in it."""
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)
    await follow_leader_of_term_4(api, member, None)

    before = len(api.requests)
    await member.node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    assert api.requests[before] == ("GET", "pods", 200)


async def test_voter_without_selector_labels_is_fenced(api, members):
    api.touch("raftq-1", labels={"app": "stolen", "role": "leader"}, annotations={"raftq.io/term": "4"})
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    assert api.term("raftq-1") == "5"
    assert member.controller.writes["conflict"] == 0


async def test_leader_waits_for_a_fence_that_failed_on_a_pod_of_no_voter(api, members):
    """A watch shows other changes meanwhile."""
    api.create("raftq-3", role="leader", term=4)
    member = members("raftq-0", replace(PATIENT, retry=60, retry_cap=60)).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)

    api.refuse = lambda request: 503 if request.method == "PATCH" and request.path.endswith("raftq-3") else None
    await member.node.lead(5)
    await api.until(lambda: member.controller.writes["unreachable"])
    api.refuse = lambda request: None
    member.controller.pod_changed("raftq-1", member.controller.state.pods["raftq-1"])
    await api.until(lambda: api.labelled() == {"raftq-0"})


def cause_one_conflict(api, name):
    def change_once(request, body):
        if request.method == "PATCH" and request.path.endswith(name) and 409 not in api.statuses("PATCH"):
            api.touch(name)

    api.before = change_once


@pytest.mark.parametrize("status", [503, 404])
async def test_leader_waits_for_a_fence_that_conflicted_on_a_pod_of_no_voter(api, members, status):
    """The read after the conflict fails, or a cache misses the pod. A watch shows other changes meanwhile."""
    api.create("raftq-3", role="leader", term=4)
    member = members("raftq-0", replace(PATIENT, retry=60, retry_cap=60)).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)

    def refuse_once(request):
        is_first_read = (request.method, request.match_info.get("name")) == ("GET", "raftq-3") and not was_refused()
        return status if is_first_read else None

    def was_refused():
        return ("GET", "raftq-3", status) in api.requests

    cause_one_conflict(api, "raftq-3")
    api.refuse = refuse_once
    await member.node.lead(5)
    await api.until(lambda: was_refused() and member.controller.state.pods["raftq-1"].annotations.term == 5)
    member.controller.pod_changed("raftq-1", member.controller.state.pods["raftq-1"])
    await api.until(lambda: "raftq-0" in api.labelled())
    assert api.labelled() == {"raftq-0"}


@pytest.mark.parametrize("status", [503, 404])
async def test_pod_that_cannot_be_read_after_a_conflict_is_listed_at_the_next_watch_event(api, members, status):
    api.touch("raftq-1", labels={"app": "raftq", "role": "leader"})
    member = members("raftq-0", replace(PATIENT, retry=600, retry_cap=600)).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)

    cause_one_conflict(api, "raftq-1")
    api.refuse = lambda request: status if request.method == "GET" and request.path.endswith("raftq-1") else None
    await member.node.lead(5)
    await api.until(lambda: ("GET", "raftq-1", status) in api.requests)
    member.controller.pod_changed("raftq-1", shown(api, "raftq-1"))
    await api.until(lambda: api.labelled() == {"raftq-0"})


async def test_manual_changes_are_reverted(api, members):
    controllers = [members(name).start() for name in VOTERS]
    await controllers[0].node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    api.touch("raftq-0", labels={"role": "follower"})
    await api.until(lambda: api.labelled() == {"raftq-0"})
    api.touch("raftq-1", labels={"role": "something"})
    await api.until(lambda: api.role("raftq-1") == "follower")


async def test_change_that_a_watch_shows_is_reverted_at_once(api, members):
    member = members("raftq-0", PATIENT).start()
    await member.node.lead(5)
    await api.until(lambda: member.controller.lag.count)
    pod, lists = member.controller.state.pods["raftq-0"], api.requests.count(("GET", "pods", 200))
    member.controller.pod_changed("raftq-0", replace(pod, resource_version="9999"))
    await asyncio.sleep(0.05)
    assert api.requests.count(("GET", "pods", 200)) == lists, "nothing that matters has changed"
    api.touch("raftq-0", labels={"role": "follower"})
    member.controller.pod_changed("raftq-0", replace(pod, role="follower"))
    await api.until(lambda: api.labelled() == {"raftq-0"})


async def test_change_is_not_forgotten_if_the_pods_cannot_be_listed(api, members):
    member = members("raftq-0", replace(PATIENT, retry=60, retry_cap=60)).start()
    await member.node.lead(5)
    await api.until(lambda: member.controller.lag.count and not member.controller.pending)
    pod = member.controller.state.pods["raftq-0"]
    api.touch("raftq-0", labels={"role": "follower"})
    api.refuse = lambda request: 503
    failures = member.client.requests["GET", "503"]
    member.controller.pod_changed("raftq-0", replace(pod, role="follower"))
    await api.until(lambda: member.client.requests["GET", "503"] > failures)
    api.refuse = lambda request: None
    member.controller.pod_changed("raftq-1", member.controller.state.pods["raftq-1"])
    await api.until(lambda: api.labelled() == {"raftq-0"})


async def test_follower_reads_no_pods_because_of_the_labels_of_others(api, members):
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: not member.controller.pending and api.role("raftq-0") == "follower")
    pod, lists = member.controller.state.pods["raftq-1"], api.requests.count(("GET", "pods", 200))
    member.controller.pod_changed("raftq-1", replace(pod, role="leader"))
    await asyncio.sleep(0.05)
    assert api.requests.count(("GET", "pods", 200)) == lists


async def test_pod_that_a_watch_shows_as_deleted_is_missing_in_the_next_list(api, members):
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: member.listed == [list(VOTERS)])
    api.delete("raftq-2")
    member.controller.pod_changed("raftq-2", None)
    await api.until(lambda: member.listed[1:] == [["raftq-0", "raftq-1"]])


async def test_labelled_pod_of_another_owner_is_logged_once(api, members, caplog):
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "x", "controller": True}
    thief = api.create("web-abc", ownerReferences=[owner])
    api.pods["web-abc"]["metadata"]["labels"]["role"] = "leader"
    version = thief["resourceVersion"]
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: api.role("raftq-0") == "leader")
    looks = len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 3)
    assert api.pods["web-abc"]["metadata"]["resourceVersion"] == version
    assert member.controller.labelled_leaders == 2
    assert sum("web-abc" in record.message for record in caplog.records) == 1
    api.history.clear()  # two pods have it, but one belongs to another owner


@pytest.mark.parametrize("failure", ["frozen", "broken", "hangs up"])
async def test_label_is_correct_after_an_election_during_an_api_outage(api, members, failure):
    controllers = [members(name).start() for name in VOTERS]
    await controllers[0].node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})

    if failure == "frozen":
        api.freeze()
    api.refuse = lambda request: 503 if failure == "broken" else None
    api.lose_answers = failure == "hangs up"
    await controllers[0].node.follow(6)
    await controllers[1].node.lead(6)
    if failure == "broken":
        asked = len(api.requests)
        await api.until(lambda: len(api.requests) > asked + 12)
        assert controllers[1].controller.pending
        assert api.labelled() == {"raftq-0"}

    api.refuse = lambda request: None
    api.lose_answers = False
    api.thaw()
    await api.until(lambda: api.labelled() == {"raftq-1"} and not any(one.controller.pending for one in controllers))
    assert roles(api) == ["follower", "leader", "follower"]


async def test_api_outage_is_logged_once(api, members, caplog):
    caplog.set_level(logging.INFO)
    api.refuse = lambda request: 503
    member = members("raftq-0").start()
    await api.until(lambda: len(api.requests) > 5)
    api.refuse = lambda request: None
    await api.until(lambda: not member.controller.pending)
    ours = [record.message for record in caplog.records if record.name.startswith("raftq_k8s")]
    assert sum("503" in message for message in ours) == 1
    recovery = [each for each in logged(caplog, "controllers.routing.label", logging.INFO) if "raftq-0" not in each]
    assert len(recovery) == 1, "apart from the write to its pod, only the end of the outage is logged"


@pytest.mark.parametrize("status", [403, 422])
async def test_rejected_write_is_counted_and_delayed(api, members, status):
    api.refuse = lambda request: status if request.path.endswith("raftq-2") else None
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)
    await member.node.lead(5)
    await api.until(lambda: member.controller.writes["rejected"])
    await api.until(lambda: api.term("raftq-1") == "5")
    assert not api.labelled()
    assert member.controller.pending
    assert member.controller.writes["rejected"] == 1

    api.refuse = lambda request: None
    await member.node.lead(7)
    await api.until(lambda: api.labelled() == {"raftq-0"})


async def test_rejected_write_is_repeated_later(api, members):
    api.refuse = lambda request: 403 if request.method == "PATCH" else None
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: member.controller.writes["rejected"] > 4)
    api.refuse = lambda request: None
    await api.until(lambda: api.labelled() == {"raftq-0"})


async def test_process_of_a_replaced_pod_writes_no_leader_label(api, members, caplog, snapshot):
    uid = api.pods["raftq-0"]["metadata"]["uid"]
    api.delete("raftq-0")
    api.create("raftq-0")
    member = members("raftq-0", uid=uid).start()
    await member.node.lead(5)
    await api.until(lambda: logged(caplog, "controllers.routing.label"))
    snapshot(logged(caplog, "controllers.routing.label")[0])
    assert not api.patches


async def test_deletion_of_the_own_pod_is_reported(api, members):
    member = members("raftq-0", uid=api.pods["raftq-0"]["metadata"]["uid"]).start()
    api.condemn("raftq-1")
    await api.until(lambda: api.statuses("GET").count(200) >= 4)
    assert member.deletions == []
    api.condemn("raftq-0")
    await api.until(lambda: member.deletions)


async def test_released_label_is_not_written_again(api, members):
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled())
    await member.controller.release()
    assert not api.labelled()
    looks = len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 3)
    assert not api.labelled()


async def test_shutdown_ends_the_hold_even_if_the_first_removal_fails(api, members, monkeypatch):
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(api.labelled)
    monkeypatch.setattr(NoHold, "is_holding", True)
    await member.node.follow(5)
    api.refuse = lambda request: 403
    await member.controller.release()
    assert api.labelled() == {"raftq-0"}
    api.refuse = lambda request: None
    await api.until(lambda: not api.labelled())


def shown(api, name):
    return PodSet("raftq", "app=raftq").pod(msgspec.convert(api.pods[name]["metadata"], ObjectMeta))


async def test_leader_that_shuts_down_leaves_its_label_until_the_successor_removes_it(api, members):
    old, new = (members(name, replace(PATIENT, fence=600)).start() for name in VOTERS[:2])
    await old.node.lead(5)
    await api.until(lambda: api.labelled() and not old.controller.pending)
    written = old.controller.writes.total()
    old.controller.leave_label_to_successor()
    await old.node.follow(6, "raftq-1")
    releasing = asyncio.create_task(old.controller.release())
    await new.node.lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"})
    assert (old.controller.writes.total(), releasing.done()) == (written, False)
    old.controller.pod_changed("raftq-0", shown(api, "raftq-0"))
    await releasing


async def test_transfer_during_a_slow_list_leaves_the_label_to_the_successor(api, members):
    member = members("raftq-0", replace(PATIENT, fence=600, endpoints=600)).start()
    await member.node.lead(5)
    await api.until(lambda: api.events and not member.controller.pending)
    lists = len(member.listed)
    requests = len(api.accepts)
    api.freeze()
    api.condemn("raftq-0")
    member.controller.pod_changed("raftq-0", shown(api, "raftq-0"))
    await api.until(lambda: len(api.accepts) > requests)

    member.controller.leave_label_to_successor()
    await member.node.follow(6, "raftq-1")
    written = member.controller.writes.total()
    api.thaw()
    await api.until(lambda: len(member.listed) > lists or member.client.requests["GET", "none"])
    await members("raftq-1", PATIENT).start().node.lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"})
    assert member.controller.writes.total() == written


async def test_transfer_that_begins_after_another_has_succeeded_needs_no_second_fence(api, members):
    member = members("raftq-0", replace(PATIENT, fence=600)).start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled() and not member.controller.pending)
    member.controller.leave_label_to_successor()
    await member.node.follow(6, "raftq-1")
    member.controller.leave_label_to_successor()
    api.touch("raftq-0", labels={"role": "follower"}, annotations={"raftq.io/term": "6"})
    member.controller.pod_changed("raftq-0", shown(api, "raftq-0"))
    await api.until(asyncio.create_task(member.controller.release()).done)


@pytest.mark.parametrize("earlier_term", [0, 4, 5])
async def test_late_watch_event_from_before_the_label_is_not_taken_for_the_fence(api, members, earlier_term):
    member = members("raftq-0", replace(PATIENT, fence=600)).start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled() and not member.controller.pending)
    member.controller.leave_label_to_successor()
    labelled = shown(api, "raftq-0")

    def show_as_follower(term):
        annotations = replace(labelled.annotations, term=term)
        pod = replace(labelled, role="follower", annotations=annotations)
        member.controller.pod_changed("raftq-0", pod)

    waiting = asyncio.create_task(member.controller.throttle())
    show_as_follower(earlier_term)
    await asyncio.wait([waiting], timeout=0.05)
    assert not waiting.done()
    show_as_follower(6)
    await waiting


@pytest.mark.parametrize(("fence_s", "has_application"), [(0.05, False), (600, True)])
async def test_label_is_not_left_for_long_nor_beside_a_stopped_application(api, members, fence_s, has_application):
    application = FakeApplication()
    application.promote(5)
    timings = replace(PATIENT, fence=fence_s)
    member = members("raftq-0", timings, application=application if has_application else None).start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled())
    member.controller.leave_label_to_successor()
    await member.node.follow(6, "raftq-1")
    await api.until(lambda: not api.labelled())


async def test_labels_are_pending_until_the_pods_are_first_listed(api, members):
    api.freeze()
    member = members("raftq-0", PATIENT).start()
    for _ in range(20):  # look after each step of the event loop, while the controller's tasks start
        await asyncio.sleep(0)
        assert member.controller.pending or member.controller.labelled_leaders is None


async def test_follower_keeps_the_version_of_its_own_pod_current(api, members):
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: member.controller.labelled_leaders == 0 and not member.controller.pending)
    api.set_ready("raftq-0", True)
    member.controller.pod_changed("raftq-0", shown(api, "raftq-0"))
    await api.until(lambda: member.controller.state.pods["raftq-0"] == shown(api, "raftq-0"))


async def test_release_does_not_wait_for_an_unreachable_api(api, members):
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(lambda: api.labelled())
    api.freeze()
    async with asyncio.timeout(10):
        await member.controller.release()


async def test_leader_is_labelled_only_while_its_application_serves_in_its_term(api, members):
    application = FakeApplication()
    member = members("raftq-0", application=application).start()
    await member.node.lead(5)
    application.promote(4)
    reads = len(api.requests)
    await api.until(lambda: len(api.requests) > reads + 5)
    assert not any(api.history)
    application.promote(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    application.promote(None)
    await api.until(lambda: not api.labelled())


@pytest.mark.parametrize("application", [None, FakeApplication])
async def test_stopped_node_loses_its_label_and_the_controller_keeps_running(api, members, application):
    beside = application() if application else None
    member = members("raftq-0", application=beside).start()
    if beside:
        beside.promote(5)
    await member.node.lead(5)
    await api.until(lambda: api.labelled() == {"raftq-0"})
    await member.node.stop()
    await api.until(lambda: not api.labelled())
    assert not member.task.done()


async def test_event_tells_once_a_term_who_leads(api, members):
    member = members("raftq-0").start()
    for count, term in enumerate((5, 5, 6), 1):
        await member.node.lead(term)
        await api.until(lambda count=count: member.controller.lag.count == count)
        await member.node.follow(term)
        await api.until(lambda: not api.labelled())
    await api.until(lambda: api.statuses("POST") == [201, 409, 201])
    first, second = api.events.values()
    for named in ("raftq-0", "5", "raftq-1", CHANGE_REASONS["connection-lost"].text):
        assert named in first["message"]
    assert [named in second["message"] for named in ("raftq-0", "6", "raftq-1")] == [True, True, False]
    assert first["involvedObject"]["uid"] == api.pods["raftq-0"]["metadata"]["uid"]


async def test_event_gives_no_reason_if_the_winner_stood_still(api, members):
    member = members("raftq-0").start()
    member.node.history = (replace(member.node.history[-1], reason="unknown"),)
    await member.node.lead(5)
    await api.until(lambda: api.events)
    (event,) = api.events.values()
    assert event["message"].endswith("raftq-1")


def create_slice(api, *pods, service=SERVICE):
    api.create_service(service)
    api.publish(service, *pods)


@pytest.mark.parametrize("routed", [(), ("raftq-1",), ("raftq-0", "raftq-1")])
async def test_label_is_written_again_while_kubernetes_adds_wrong_endpoints(api, members, routed):
    create_slice(api, *routed)
    member = members("raftq-0", PATIENT).start()
    await member.node.lead(5)
    own, none = frozenset({"raftq-0"}), frozenset()

    async def wait_for_looks(count):
        looks = api.requests.count(("GET", "endpointslices", 200))
        await api.until(lambda: api.requests.count(("GET", "endpointslices", 200)) >= looks + count)

    await wait_for_looks(3)
    api.touch("raftq-0", labels={"other": "x"})  # causes a conflict
    create_slice(api, "raftq-2")
    await wait_for_looks(3)
    create_slice(api, "raftq-0")
    await wait_for_looks(1)
    await api.until(lambda: api.labelled() == own)
    labelled = [each for each, _ in groupby(api.history)]
    assert set(labelled) == {none, own}
    assert labelled.count(own) >= 3, "one more for each slice with wrong endpoints"
    assert member.controller.lag.count == 1


@pytest.mark.parametrize(("may_list_services", "wrong"), [(True, "web"), (False, SERVICE)])
async def test_check_covers_the_users_services_if_it_may_list_them(api, members, may_list_services, wrong):
    create_slice(api, "raftq-0")
    create_slice(api, service=wrong)
    api.refuse = lambda request: 403 if request.path.endswith("services") and not may_list_services else None
    await members("raftq-0", PATIENT).start().node.lead(5)
    await api.until(lambda: [each for each, _ in groupby(api.history)].count(frozenset({"raftq-0"})) == 2)


async def test_label_is_written_once_if_kubernetes_routes_to_the_leader(api, members):
    create_slice(api, "raftq-0")
    member = members("raftq-0", PATIENT).start()
    await member.node.lead(5)
    await api.until(lambda: ("GET", "endpointslices", 200) in api.requests)
    await member.node.lead(6)
    await api.until(lambda: api.requests.count(("GET", "endpointslices", 200)) == 2)
    assert [each for each, _ in groupby(api.history)] == [frozenset(), frozenset({"raftq-0"})]


async def test_missing_right_to_create_events_is_logged_once(api, members, caplog):
    api.refuse = lambda request: 403 if request.path.endswith("events") else None
    member = members("raftq-0").start()
    for term in 5, 6:
        await member.node.lead(term)
        await api.until(lambda term=term: api.statuses("POST") == [403] * (term - 4))
    assert api.labelled() == {"raftq-0"}
    (warning,) = logged(caplog, "controllers.routing.endpoint_check")
    assert "403" in warning


async def test_new_leader_waits_as_a_busy_api_asks(api, members, overload):
    """Whatever a watch shows meanwhile."""
    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: not member.controller.pending)
    overload.begin("PATCH", "raftq-1")
    await member.node.lead(5)
    await api.until(lambda: overload.refused)
    for _ in range(10):
        member.controller.pod_changed("raftq-1", None)
        await asyncio.sleep(0)
    assert await overload.is_obeyed()
    await api.until(api.labelled)


async def test_deposed_leader_does_not_wait_for_a_busy_api(api, members, overload):
    member = members("raftq-0").start()
    await member.node.lead(5)
    await api.until(api.labelled)
    overload.begin("GET", "pods", seconds=3600)
    await api.until(lambda: overload.refused)
    overload.refused = 0
    overload.begin("PATCH", "raftq-0", seconds=3600)
    await member.node.follow(6)
    await api.until(lambda: overload.refused and not api.labelled())


async def test_election_ends_a_followers_wait_for_a_busy_api(api, members, overload):
    member = members("raftq-0").start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)
    overload.begin("GET", "pods", seconds=3600)
    await api.until(lambda: member.client.requests["GET", "429"])
    await member.node.lead(5)
    await api.until(api.labelled)


async def test_deposed_leader_with_an_unanswered_label_write_does_not_wait_for_a_busy_api(api, members, monkeypatch):
    def hang_up(request, body):
        api.lose_answers = request.method == "PATCH" and body["metadata"]["labels"]["role"] == "leader"

    member = members("raftq-0", PATIENT).start()
    await api.until(lambda: api.role("raftq-0") == "follower" and not member.controller.pending)
    api.before = hang_up
    monkeypatch.setattr("raftq_k8s.kube.timeouts.LONGEST_RETRY_AFTER_S", 3600)
    api.retry_after = "3600"
    api.refuse = lambda request: 429 if api.labelled() else None
    await member.node.lead(5)
    await api.until(lambda: member.client.requests["GET", "429"])
    await member.node.follow(6)
    await api.until(lambda: member.client.requests["GET", "429"] > 1)
    api.refuse = lambda request: None
    await api.until(lambda: not api.labelled())


async def test_deposed_leader_does_not_wait_for_a_slow_list(api, members, monkeypatch):
    """The list has a time limit of one hour when the role changes."""
    member = members("raftq-0", replace(PATIENT, endpoints=600)).start()
    await member.node.lead(5)
    await api.until(lambda: api.events and not member.controller.pending)  # the list must be the only request
    with monkeypatch.context() as patched:
        patched.setattr("raftq_k8s.kube.timeouts.backoff", lambda *_: 3600.0)
        api.freeze()
        seen = len(api.accepts)
        member.controller.pod_changed("raftq-1", None)
        await api.until(lambda: len(api.accepts) > seen)
    await member.node.follow(6)
    await api.until(lambda: member.client.requests["GET", "none"])
    api.thaw()
    await api.until(lambda: not api.labelled())
