"""What the handover controller collects for its decision, and what it does when a step fails."""

import asyncio
import contextlib
import time
from copy import replace
from types import SimpleNamespace

import pytest

from raftq_k8s.controllers.handover.controller import HandoverController
from raftq_k8s.controllers.handover.health_history import ReadinessHistory
from raftq_k8s.controllers.handover.listener_watch import ListenerWatch
from raftq_k8s.controllers.handover.listeners import STARTUP_S, Listeners
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.successors import Successors
from raftq_k8s.controllers.handover.transfer import Transfers
from raftq_k8s.controllers.handover.transfer_target import UNSELECTED, PodHealth
from raftq_k8s.kube.errors import KubeUnreachable
from raftq_k8s.node.errors import TransferFailed
from raftq_k8s.node.status import UNSTARTED, Failover, MemberStatus, TransferCause
from raftq_k8s.raft.consensus import InvalidTransferTarget
from raftq_k8s.raft.output import LeadershipState
from tests.support.timeouts import CONDITION_S
from tests.support.waiting import until

NAMES = ("raftq-0", "raftq-1", "raftq-2")


class FakeReadiness:
    def __init__(self):
        self.watched = dict.fromkeys(NAMES, True)
        self.listed = {}
        """Changes that only a list shows."""
        self.error = None
        self.lists = 0
        self.has_lost_api, self.reaches_api, self.revisions = False, None, {}

    def subscribe(self, listener):
        self.on_change = listener

    def show(self, name, ready):
        self.watched[name] = ready
        self.on_change()

    def health(self, name):
        pod = self.watched[name]
        return None if self.has_lost_api else pod if pod == UNSELECTED else PodHealth(pod)

    def age_s(self, name):
        return 1000.0

    def revision(self, name):
        return self.revisions.get(name, "old")

    async def refresh(self):
        self.lists += 1
        if self.error is not None:
            raise self.error
        self.watched |= self.listed

    async def test_contact(self):
        self.has_lost_api = self.error is not None


class Leader:
    """The node raftq-0, which leads two other voters, and its controller. Its pod was Ready and no longer is."""

    def __init__(
        self, health_check=None, application=None, was_ready=True, follows_readiness=True, listener_watch=None
    ):
        self.now = 1000.0
        self.state = SimpleNamespace(paused=None)
        self.voters = {name: MemberStatus(name, "i", "voter", True, 1, 0, 1.0, 1.0, name) for name in NAMES}
        self.members = SimpleNamespace(statuses=lambda: tuple(self.voters.values()))
        self.changes = {}
        self.history = (Failover(time.time() - 30, None, "raftq-0", 1, "first", 1.0),)
        self.answers = {name: PeerHealth() for name in NAMES[1:]}
        self.transfer_fails, self.transfers, self.asked = False, [], 0
        self.answer_allowed = {}
        """For each slow member, the event that lets it answer."""
        self.pods, self.label_holder = FakeReadiness(), None
        self.successors = Successors(
            self,
            "raftq-0",
            readiness=self.pods,
            follows_readiness=follows_readiness,
            has_health_check=health_check is not None,
            starts_application=application is not None,
            ask_peer=self.ask,
            listener_watch=listener_watch,
            clock=lambda: self.now,
        )
        self.controller = HandoverController(
            self,
            "raftq-0",
            transfers=Transfers(self, application),
            successors=self.successors,
            health_check=health_check,
            label_holder=lambda: self.label_holder,
            clock=lambda: self.now,
        )
        self.pods.show("raftq-0", was_ready)
        self.pods.show("raftq-0", False)

    def status(self):
        leading = {"member": "raftq-0", "connected": NAMES[1:], "established": True, "quorum_left_ms": 100.0}
        return replace(UNSTARTED, **leading | self.changes)

    def failovers(self):
        return self.history

    def leadership(self):
        return LeadershipState("leader", self.history[-1].term, "raftq-0", established=True)

    async def ask(self, address, timeout_s, *, check_api):
        assert check_api is self.pods.has_lost_api
        self.asked += 1
        if address in self.answer_allowed:
            await self.answer_allowed[address].wait()
        return self.answers[address]

    async def transfer_leadership(self, target, timeout_s, *, cause, closed_port=None):
        self.transfers.append((target, cause))
        if self.transfer_fails:
            raise TransferFailed("not in time")
        return target

    async def reconcile(self, after_s=0.0):
        """Return the targets of all transfers so far, and why the leader stays."""
        self.now += after_s
        await self.controller.reconcile()
        return [target for target, _ in self.transfers], self.controller.blocked


@pytest.fixture
def leader():
    return Leader()


async def test_unready_leader_transfers_with_its_cause_and_tells_the_others(leader):
    await leader.reconcile()
    leader.now += 3
    assert leader.transfers == [("raftq-1", "pod-not-ready")]
    assert leader.controller.peer_health() == PeerHealth(True, True, (3.0,), pod_ready=False, incarnation="")


PORTS = frozenset({8080})


@pytest.fixture
def crashed(monkeypatch):
    """A Ready leader that has never followed, and whose port closed 10 seconds after its election."""
    state = SimpleNamespace(now=0.0, listens=True)
    watch = ListenerWatch([], 0.05, ports=lambda: PORTS, leads=lambda: True, pod_age_s=float, clock=lambda: state.now)
    monkeypatch.setattr(watch, "_read", lambda: dict.fromkeys(PORTS, state.listens))
    leader = Leader(listener_watch=watch)
    leader.pods.show("raftq-0", True)
    leader.application, state.listens = state, False
    leader.history = (Failover(time.time() - 100, None, "raftq-0", 1, "first", 1.0),)
    for second in range(10, 101):
        state.now = second
        watch.remember(PORTS)
        watch.check()
    leader.answers["raftq-2"] = PeerHealth(listeners=Listeners(open=PORTS, as_follower=PORTS))
    return leader


async def test_follower_shows_that_the_closed_port_of_the_first_leader_counts(crashed):
    assert await crashed.reconcile() == (["raftq-2"], None)
    assert crashed.pods.lists == 1


async def test_closed_port_on_which_no_follower_has_listened_is_no_cause(crashed):
    crashed.answers["raftq-2"] = PeerHealth(listeners=Listeners(open=PORTS))
    assert await crashed.reconcile() == ([], None)


async def test_back_off_depends_on_when_the_port_closed(crashed):
    crashed.answers["raftq-1"] = PeerHealth(handover_ages_s=(1.0,))
    assert await crashed.reconcile() == ([], "back-off")


async def test_port_that_reopens_while_the_leader_decides_cancels_the_handover(crashed):
    async def reopen():
        crashed.application.listens = True

    crashed.pods.refresh = reopen
    assert await crashed.reconcile() == ([], None)


async def test_successor_that_crashes_during_a_slow_list_does_not_take_over(crashed):
    async def crash_successor():
        crashed.now += 1
        crashed.answers["raftq-2"] = PeerHealth(listeners=Listeners(lost=PORTS, as_follower=PORTS))

    crashed.pods.refresh = crash_successor
    assert await crashed.reconcile() == ([], "no-successor")


async def test_fast_list_needs_no_second_query(crashed):
    await crashed.reconcile()
    assert crashed.asked == len(crashed.answers)


@pytest.mark.parametrize(("open_ports", "blocked"), [(PORTS, "paused"), (frozenset(), None)])
async def test_blocked_leader_keeps_a_closed_port_only_while_another_member_listens(crashed, open_ports, blocked):
    crashed.state.paused = object()
    crashed.answers["raftq-2"] = PeerHealth(listeners=Listeners(open=open_ports, as_follower=PORTS))
    for _ in range(100):
        crashed.application.now += 1
        await crashed.reconcile()
    assert crashed.controller.blocked == blocked


def test_silent_port_is_reported_only_after_the_ready_leader_has_had_time_to_start(monkeypatch):
    watch = ListenerWatch([], 0.05, ports=lambda: PORTS, leads=lambda: True, pod_age_s=float)
    monkeypatch.setattr(watch, "_read", lambda: dict.fromkeys(PORTS, False))
    leader = Leader(listener_watch=watch)

    def silent_after(seconds):
        leader.now += seconds
        return leader.controller.port_report().silent

    assert silent_after(10 * STARTUP_S) == ()  # the pod is not Ready
    leader.pods.show("raftq-0", True)
    assert [silent_after(STARTUP_S - 1), silent_after(1)] == [(), (8080,)]
    monkeypatch.setattr(watch, "_read", lambda: dict.fromkeys(PORTS, True))
    assert silent_after(0) == ()  # the application has begun to listen since the last check


def test_time_as_a_ready_follower_is_no_time_to_start():
    history = ReadinessHistory(0.0)
    history.observe(0.0, ready=True, leads=False, pod_age_s=0.0)
    history.observe(100.0, ready=True, leads=True, pod_age_s=100.0)
    assert history.serving_for_s(101.0) == 1.0


def test_closed_port_is_not_reported_as_silent_too(crashed):
    crashed.now += STARTUP_S
    assert crashed.controller.port_report().silent == ()


async def test_crash_as_a_follower_withdraws_the_earlier_handover(monkeypatch):
    is_open = dict.fromkeys(PORTS, True)
    watch = ListenerWatch([], 0.05, ports=lambda: PORTS, leads=lambda: False, pod_age_s=float)
    monkeypatch.setattr(watch, "_read", is_open.copy)
    member = Leader(listener_watch=watch)
    await member.reconcile()
    member.leadership = lambda: LeadershipState("follower", 2, "raftq-1", established=False)
    member.pods.show("raftq-0", True)
    member.now += 50
    assert member.controller.peer_health().handover_ages_s == (50,)
    is_open.update(dict.fromkeys(PORTS, False))
    assert member.controller.peer_health().handover_ages_s == ()


async def test_ready_leader_sends_no_request(leader):
    leader.pods.show("raftq-0", True)
    assert await leader.reconcile() == ([], None)
    assert (leader.asked, leader.pods.lists) == (0, 0)


@pytest.mark.parametrize("changes", [{"established": False}, {"quorum_left_ms": 0.0}, {"transferring": True}], ids=str)
async def test_only_a_leader_that_is_not_transferring_acts(leader, changes):
    leader.changes = changes
    assert await leader.reconcile() == ([], None)


async def test_drained_leader_hands_over_without_the_api_and_tells_the_others(leader):
    leader.pods.error = KubeUnreachable("no connection")
    assert await leader.reconcile() == ([], "api-unavailable")
    leader.controller.drain()
    await leader.reconcile()
    assert leader.transfers == [("raftq-1", "shutdown")]
    assert not leader.controller.peer_health().may_lead


async def test_member_may_lead_only_after_it_has_loaded_its_snapshot(leader):
    leader.changes = {"snapshot_index": 9, "applied_index": 0}
    assert not leader.controller.peer_health().may_lead
    leader.changes["applied_index"] = 9
    assert leader.controller.peer_health().may_lead


async def test_drain_does_not_wait_for_a_list_that_hangs(leader):
    is_listing = asyncio.Event()

    async def hang():
        is_listing.set()
        await asyncio.Event().wait()

    leader.pods.refresh = hang
    reconciling = asyncio.create_task(leader.reconcile())
    await is_listing.wait()
    leader.controller.drain()
    await asyncio.wait_for(reconciling, 30)
    await leader.reconcile()
    assert leader.transfers == [("raftq-1", "shutdown")]


async def test_empty_target_of_a_client_is_not_replaced_by_a_successor(leader):
    await leader.controller.transfer_on_request("", 1.0)
    assert leader.transfers == [("", "requested")]


async def test_paused_leader_stays_until_the_pause_ends(leader):
    leader.state.paused = ""
    assert await leader.reconcile() == ([], "paused")
    leader.state.paused = None
    assert await leader.reconcile() == (["raftq-1"], None)


async def test_api_is_not_asked_while_no_pod_is_ready(leader):
    leader.pods.watched = dict.fromkeys(NAMES, False)
    assert await leader.reconcile() == ([], "no-successor")
    assert leader.pods.lists == 0


@pytest.mark.parametrize(("listed", "targets"), [({"raftq-0": True}, []), ({"raftq-1": False}, ["raftq-2"])])
async def test_list_corrects_a_late_watch(leader, listed, targets):
    leader.pods.listed = listed
    assert await leader.reconcile() == (targets, None)


async def test_leader_stays_while_the_api_is_unavailable(leader):
    leader.pods.error = KubeUnreachable("no connection")
    leader.pods.error.retry_after_s = 5.0
    assert await leader.reconcile() == ([], "api-unavailable")
    leader.pods.error = None
    assert await leader.reconcile(4.0) == ([], "api-unavailable")
    assert await leader.reconcile(1.0) == (["raftq-1"], None)


async def test_failed_health_check_needs_no_api_but_an_answer_of_the_successor():
    leader = Leader(SimpleNamespace(subscribe=id, has_failed=True, is_healthy=False, unhealthy_for_s=30.0))
    leader.pods.error, leader.answers["raftq-1"] = KubeUnreachable("no connection"), None
    await leader.reconcile()
    assert leader.transfers == [("raftq-2", "application-unhealthy")]
    assert not leader.controller.peer_health().application_healthy


async def test_without_a_health_check_a_ready_pod_need_not_answer(leader):
    leader.answers = dict.fromkeys(NAMES)
    assert await leader.reconcile() == (["raftq-1"], None)


@pytest.mark.parametrize("answer", [PeerHealth(may_lead=False), PeerHealth(application_healthy=False)], ids=str)
async def test_member_that_says_that_it_cannot_take_over_is_skipped(leader, answer):
    leader.answers["raftq-1"] = answer
    assert await leader.reconcile() == (["raftq-2"], None)


@pytest.mark.parametrize("changes", [{"volume_full": True}, {"connected": False}, {"kind": "learner"}], ids=str)
async def test_member_that_raft_cannot_use_is_skipped(leader, changes):
    leader.voters["raftq-1"] = replace(leader.voters["raftq-1"], **changes)
    assert await leader.reconcile() == (["raftq-2"], None)


async def test_back_off_counts_the_handovers_of_all_members(leader):
    leader.answers = {"raftq-1": PeerHealth(handover_ages_s=(15.0,)), "raftq-2": PeerHealth(True, False, (30.0,))}
    assert await leader.reconcile() == ([], "back-off")


async def test_previous_leader_is_distrusted_after_its_transfer_to_an_unready_pod(leader):
    leader.pods.watched["raftq-2"] = False
    leader.history += (Failover(time.time(), "raftq-1", "raftq-0", 2, "transfer", 1.0),)
    assert await leader.reconcile(after_s=60.0) == ([], "no-successor")
    leader.answers["raftq-1"] = PeerHealth(ready_as_follower=True)
    assert await leader.reconcile() == (["raftq-1"], None)
    assert leader.controller.peer_health().handover_ages_s == ()


@pytest.mark.parametrize(
    ("reasons", "targets"),
    [
        (("silent", "silent"), ["raftq-1"]),
        (("connection-lost", "transfer"), ["raftq-1"]),
        (("transfer", "silent"), ["raftq-1"]),
        (("transfer", "transfer"), []),
    ],
    ids=str,
)
async def test_ready_former_leader_is_a_successor_if_there_has_been_an_election_since_it_led(leader, reasons, targets):
    leader.pods.watched["raftq-2"] = False
    leader.history += (
        Failover(time.time(), "raftq-1", "raftq-2", 2, reasons[0], 1.0),
        Failover(time.time(), "raftq-2", "raftq-0", 3, reasons[1], 1.0),
    )
    assert (await leader.reconcile(after_s=60.0))[0] == targets


async def test_member_that_has_just_joined_waits_for_its_first_probe():
    leader = Leader(was_ready=False)
    joined_long_ago, leader.history = leader.history, (Failover(time.time(), None, "raftq-0", 1, "first", 1.0),)
    assert await leader.reconcile() == ([], "starting")
    leader.history = joined_long_ago
    assert await leader.reconcile() == (["raftq-1"], None)


async def test_failed_transfer_is_repeated_later_to_another_member(leader):
    leader.transfer_fails = True
    assert await leader.reconcile() == (["raftq-1"], "transfer-failed")
    assert await leader.reconcile(0.1) == (["raftq-1"], "transfer-failed")
    assert await leader.reconcile(1.0) == (["raftq-1", "raftq-2"], "transfer-failed")
    assert leader.controller.peer_health().handover_ages_s == ()


async def test_requested_transfer_to_a_loading_member_is_attempted(leader):
    loading = Leader()
    loading.changes = {"snapshot_index": 7}
    leader.answers["raftq-1"] = PeerHealth.from_response(200, loading.controller.peer_health().headers())
    assert not leader.answers["raftq-1"].may_lead
    leader.transfer_fails = True
    with pytest.raises(TransferFailed):  # clients retry after this error
        await leader.controller.transfer_on_request("raftq-1", 1.0)


async def test_application_that_the_agent_started_is_stopped_first():
    @contextlib.asynccontextmanager
    async def suspended():
        leader.transfers.append(("suspended", None))
        yield

    leader = Leader(application=SimpleNamespace(suspended=suspended))
    assert await leader.reconcile() == (["suspended", "raftq-1"], None)
    await leader.controller.transfer_on_request("raftq-2", 1.0)
    await leader.controller.transfer_on_request("no voter", 1.0)
    assert [target for target, _ in leader.transfers[2:]] == ["suspended", "raftq-2", "no voter"]


async def test_ready_leader_with_a_full_volume_hands_over_only_to_a_pod_that_a_list_shows_as_ready(leader):
    leader.changes = {"volume_full": True}
    leader.pods.show("raftq-0", True)
    leader.pods.listed = {"raftq-1": False, "raftq-2": False}
    assert await leader.reconcile() == ([], "no-successor")
    leader.pods.watched["raftq-2"] = leader.pods.listed["raftq-2"] = True
    await leader.reconcile()
    assert leader.transfers == [("raftq-2", "disk-full")]


@pytest.mark.parametrize(
    ("ready", "starts_application", "targets"),
    [
        (["raftq-0", "raftq-2"], False, ["raftq-2"]),
        (["raftq-0", "raftq-2"], True, ["raftq-2"]),
        (["raftq-0"], False, []),
        (["raftq-0"], True, ["raftq-1"]),
        ([], False, ["raftq-1"]),
    ],
)
async def test_full_volume_moves_no_traffic_to_an_unready_pod_even_if_readiness_is_not_followed(
    ready, starts_application, targets
):
    application = SimpleNamespace(suspended=contextlib.nullcontext) if starts_application else None
    leader = Leader(follows_readiness=False, application=application)
    leader.changes, leader.pods.watched = {"volume_full": True}, {name: name in ready for name in NAMES}
    assert (await leader.reconcile())[0] == targets


async def test_leader_with_a_full_volume_tries_each_member_once_in_five_minutes(leader):
    """This node keeps leading after each transfer, as if the successor had handed back."""
    leader.changes = {"volume_full": True}
    leader.pods.show("raftq-0", True)
    for _ in range(3):
        outcome = await leader.reconcile(99.0)
    assert outcome == (["raftq-1", "raftq-2"], "no-successor")
    assert await leader.reconcile(102.0) == (["raftq-1", "raftq-2", "raftq-1"], None)


@pytest.mark.parametrize("follows_readiness", [True, False])
async def test_relabelled_leader_hands_over_but_not_to_another_relabelled_pod(follows_readiness):
    leader = Leader(follows_readiness=follows_readiness)
    leader.pods.watched |= {"raftq-0": UNSELECTED, "raftq-1": UNSELECTED}
    await leader.reconcile()
    assert (leader.transfers, leader.pods.lists) == ([("raftq-2", "pod-not-selected")], 1)


async def test_drained_leader_keeps_trying(leader):
    leader.answers = dict.fromkeys(NAMES, PeerHealth(may_lead=False))
    leader.controller.drain()
    assert await leader.reconcile() == ([], "no-successor")
    leader.answers["raftq-2"] = PeerHealth()
    await leader.reconcile()
    assert leader.transfers == [("raftq-2", "shutdown")]


async def test_leader_without_the_api_relies_on_what_the_members_say_about_their_pods(leader):
    leader.pods.has_lost_api, leader.pods.error = True, KubeUnreachable("no connection")
    assert await leader.reconcile() == ([], "api-unavailable"), "no member has said that it reaches the API"
    leader.answers = {name: PeerHealth(pod_ready=name == "raftq-2", reaches_api=True) for name in NAMES}
    await leader.reconcile()
    assert leader.transfers == [("raftq-2", "api-unreachable")]


async def test_leader_stays_if_the_api_has_returned_for_it_too(leader):
    leader.pods.show("raftq-0", True)
    leader.pods.has_lost_api = True
    leader.answers = dict.fromkeys(NAMES, PeerHealth(pod_ready=True, reaches_api=True))
    assert await leader.reconcile() == ([], None)


async def test_transfer_without_a_target_prefers_a_ready_pod_and_needs_one_that_may_lead(leader):
    leader.pods.show("raftq-1", False)
    assert await leader.controller.transfer_on_request(None, 1.0) == "raftq-2"
    leader.answers["raftq-2"] = PeerHealth(may_lead=False)
    assert await leader.controller.transfer_on_request(None, 1.0) == "raftq-1"
    leader.answers["raftq-1"] = PeerHealth(may_lead=False)
    with pytest.raises(InvalidTransferTarget):
        await leader.controller.transfer_on_request(None, 1.0)
    assert leader.pods.lists == 1


async def test_shutdown_chooses_an_updated_pod_even_if_the_watch_still_shows_it_as_unready(leader):
    leader.pods.show("raftq-2", False)
    leader.pods.revisions["raftq-2"], leader.pods.listed["raftq-2"] = "new", True
    assert await leader.successors.choose(TransferCause.SHUTDOWN) == "raftq-2"


@pytest.mark.parametrize(("elected", "second"), [("raftq-0", "raftq-2"), ("raftq-1", "raftq-1")])
async def test_attempt_counts_as_failed_until_another_member_has_led(leader, elected, second):
    assert await leader.successors.choose(TransferCause.REQUESTED) == "raftq-1"
    leader.history += (
        Failover(0.0, "raftq-0", elected, 2, "silent", 1.0),
        Failover(0.0, elected, "raftq-0", 3, "silent", 1.0),
    )
    assert await leader.successors.choose(TransferCause.REQUESTED) == second


async def test_unready_winner_transfers_to_the_holder_of_the_label():
    leader = Leader()
    leader.label_holder = "raftq-2"
    await leader.reconcile()
    assert leader.transfers == [("raftq-2", "pod-not-ready")]


@pytest.mark.parametrize(
    ("pod", "has_failed", "cause"),
    [(False, False, "pod-not-ready"), (False, True, "application-unhealthy"), (UNSELECTED, False, "pod-not-selected")],
)
async def test_broken_winner_transfers_to_the_holder_without_waiting_for_a_silent_member(pod, has_failed, cause):
    leader = Leader(SimpleNamespace(subscribe=id, has_failed=has_failed, is_healthy=False, unhealthy_for_s=30.0))
    leader.pods.show("raftq-0", pod)
    leader.label_holder, leader.answer_allowed["raftq-1"] = "raftq-2", asyncio.Event()
    await asyncio.wait_for(leader.reconcile(), CONDITION_S)
    assert leader.transfers == [("raftq-2", cause)]


@pytest.mark.parametrize("answer", [None, PeerHealth(may_lead=False)], ids=["silent", "drained"])
async def test_winner_waits_for_the_other_members_if_the_holder_cannot_take_over(answer):
    leader = Leader(SimpleNamespace(subscribe=id, has_failed=False, is_healthy=False, unhealthy_for_s=1.0))
    leader.label_holder, leader.answers["raftq-2"] = "raftq-2", answer
    leader.answer_allowed["raftq-1"] = asyncio.Event()
    reconciling = asyncio.create_task(leader.reconcile())
    await until(lambda: leader.asked == 2, "the queries")
    leader.answer_allowed["raftq-1"].set()
    assert await reconciling == (["raftq-1"], None)
    assert leader.asked == 2


async def test_winner_asks_all_members_again_if_the_holder_has_just_let_go():
    leader = Leader()
    leader.label_holder, leader.answer_allowed["raftq-1"] = "raftq-2", asyncio.Event()
    leader.answers["raftq-1"] = PeerHealth(may_lead=False)

    async def let_go():
        leader.label_holder, leader.pods.watched["raftq-2"] = None, False
        leader.answer_allowed["raftq-1"].set()

    leader.pods.refresh = let_go
    await leader.reconcile()
    assert (leader.asked, leader.transfers) == (4, [])
