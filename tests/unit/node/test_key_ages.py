"""The rule by which keys expire, on real drivers with a manual clock."""

from collections import defaultdict
from copy import replace
from random import Random

import pytest

from raftq_k8s.agent import small_file
from raftq_k8s.node import key_ages
from raftq_k8s.node.key_ages import KeyAges, MemberView, advance, expired_up_to
from raftq_k8s.node.proposals import Proposal, Token
from raftq_k8s.state.commands import PutKey, encode
from tests.support.raft.restored_members import RestorableMembers

NAMES = "a", "b", "c"
PERIOD_S = 10
TICK_S = PERIOD_S / key_ages.STEPS


class AgingMembers(RestorableMembers):
    """Members that keep ages as the agent does. Each value is the time at which it was sent."""

    def __init__(self, seed=0, entries_kept=1000):
        super().__init__(NAMES, Random(seed), entries_kept)
        self.ages = {}
        self.files = defaultdict(KeyAges)
        self.early = []
        self.start(*NAMES)
        self.settle()

    def start(self, *names):
        super().start(*names)
        for name in names:
            self.ages[name] = advance(self.files[name], self.view(name), 0)

    def view(self, name):
        node = self.running[name]
        consensus = node.driver.consensus
        return MemberView(self.status(name), consensus and consensus.state, node.document.revision)

    def put(self, *keys):
        for key in keys if self.leader else ():
            command = encode(PutKey(key, b"%d" % self.now))
            token = Token(next(self._numbers))
            self._keys[token] = key
            self.running[self.leader].driver.submit([Proposal(token, command, self.now + 5000)])
        self.advance(0)

    def due(self, name):
        """Return the ages in seconds of the keys that the member would delete as the leader."""
        up_to = expired_up_to(self.ages[name], self.view(name), PERIOD_S)
        items = self.running[name].document.items()
        return {key: (self.now - int(sent)) / 1000 for key, (sent, revision) in items if revision <= up_to}

    def wait(self, seconds):
        for _ in range(round(seconds / TICK_S)):
            self.advance(TICK_S * 1000)
            for name in self.running:
                self.early += [(name, *each) for each in self.due(name).items() if each[1] < PERIOD_S]
                self.ages[name] = self.files[name] = advance(self.ages[name], self.view(name), TICK_S)

    def settle(self):
        self.until(lambda: self.leader)
        self.wait(TICK_S)


@pytest.fixture
def members():
    members = AgingMembers()
    members.put("old")
    members.wait(PERIOD_S / 2)
    return members


def test_key_is_due_on_every_member_soon_after_its_last_write(members):
    members.put("new")
    members.wait(PERIOD_S / 2 + 2 * TICK_S)
    assert [set(members.due(name)) for name in NAMES] == [{"old"}] * 3
    members.put("old")
    members.wait(PERIOD_S / 2)
    assert [set(members.due(name)) for name in NAMES] == [{"new"}] * 3
    assert not members.early


@pytest.mark.parametrize("keeps_files", [True, False])
def test_ages_survive_a_restart_of_all_members_in_their_files(members, keeps_files):
    members.stop()
    if not keeps_files:
        members.files.clear()
    members.start(*NAMES)
    members.settle()
    members.wait(PERIOD_S / 2 + TICK_S)
    assert ("old" in members.due(members.leader)) is keeps_files


def test_member_that_returns_through_a_snapshot_of_the_same_leader_keeps_its_ages():
    members = AgingMembers(entries_kept=0)
    members.put("old")
    members.wait(PERIOD_S + TICK_S)
    away = next(name for name in NAMES if name != members.leader)
    members.stop(away)
    members.put(*map(str, range(50)))
    members.start(away)
    members.wait(2)
    assert members.status(away).base_index > 10
    assert set(members.due(away)) == {"old"}


def test_time_without_a_leader_does_not_count(members):
    members.cut = set(NAMES)
    members.wait(3 * PERIOD_S)
    members.cut = set()
    members.settle()
    assert not members.due(members.leader)
    members.wait(PERIOD_S / 2 + TICK_S)
    assert "old" in members.due(members.leader)


def test_freeze_hardly_counts(members):
    members.ages["a"] = advance(members.ages["a"], members.view("a"), 3600)
    assert not members.due("a")


def test_ages_of_another_cluster_are_forgotten(members):
    foreign = replace(members.ages["a"], cluster="other", marks=((1000, 3600.0),))
    assert expired_up_to(foreign, members.view("a"), PERIOD_S) == 0
    assert advance(foreign, members.view("a"), TICK_S) == KeyAges()


def test_ages_are_forgotten_if_another_process_leads_their_term(members):
    assert advance(replace(members.ages["a"], leader="another"), members.view("a"), TICK_S) == KeyAges()


@pytest.mark.parametrize("lacks", ["the entry of the marks", "an entry of the leader"])
def test_ages_neither_count_nor_change_until_the_member_has_applied(members, lacks):
    members.put("new")
    members.wait(PERIOD_S)
    ages, view = members.ages["a"], members.view("a")
    changed = {"applied_index": ages.index - 1} if lacks == "the entry of the marks" else {"term": ages.term + 1}
    behind = view._replace(status=replace(view.status, **changed))
    assert expired_up_to(ages, view, PERIOD_S) > expired_up_to(ages, behind, PERIOD_S) == 0
    assert advance(ages, behind, TICK_S) == ages


def test_marks_of_years_fit_the_file_and_are_at_most_a_step_late(members):
    view = members.view("a")
    ages = KeyAges()
    for second in range(1, 3000):
        ages = advance(ages, view._replace(revision=second), 1)
    for period_s in 20, 100, 1000, 2500:
        assert 0 <= (second - period_s) - expired_up_to(ages, view, period_s) <= period_s / key_ages.STEPS + 1
    marks, age_s = [], 10 * 366 * 86400  # these marks are closer than the thinning allows
    while age_s > 0.05:
        marks.append(((1 << 63) + len(marks), age_s))
        age_s /= 1.01
    ages = advance(replace(ages, marks=tuple(marks)), view, 0)
    assert len(small_file.encode(ages)) < small_file.MAX_BYTES


def early_keys(seed):
    """Write keys through random accidents, and return the keys that a member would have deleted too early."""
    rng = Random(seed)
    members = AgingMembers(seed, entries_kept=rng.choice([0, 1000]))
    copies = defaultdict(list)
    restored_in = -1
    for step in range(14):
        for name in members.volumes:
            copies[name].append((members.copy(name), members.files[name]))
        members.put(*(f"k{rng.randrange(30)}" for _ in range(rng.choice([1, 3, 20]))))
        members.wait(rng.choice([1, 2, PERIOD_S + 1]))
        name = rng.choice(NAMES)
        match rng.choice(["kill", "lose file", "older file", "restore", "restore", "start", "start"]):
            case "kill" if name in members.running:
                members.stop(name)
            case "lose file":
                members.files.pop(name, None)
            case "older file" if name in members.running:  # as after a power cut, because the file is not synced
                members.stop(name)
                _, members.files[name] = copies[name][-1]
                members.start(name)
            case "restore":
                moment = rng.randrange(len(copies["a"]))
                chosen = {each: copies[each][moment] for each in NAMES}
                chosen[name] = members.copy(name), members.files[name]
                members.restore({each: volume for each, (volume, _) in chosen.items()})
                # A restore of single files can leave the newer ages. `key_ages.py` detects those of the same history.
                if rng.random() < 0.7 or moment <= restored_in:
                    members.files.update({each: file for each, (_, file) in chosen.items()})
                restored_in = step
                members.volumes = {each: members.copy(each) for each in NAMES}
                members.start(*(each for each in NAMES if each != name))
                members.wait(3)
                members.put(*(f"k{rng.randrange(30)}" for _ in range(rng.choice([1, 3, 20]))))
                members.start(name)
            case _:
                members.start(*(each for each in NAMES if each not in members.running))
    return members.early


REUSED_TERMS = 335, 936
"""Seeds in which the snapshot of a term that was used twice replaces a member's document."""


@pytest.mark.parametrize("seed", [*range(12), *REUSED_TERMS])
def test_no_key_is_due_early_under_kills_restores_lost_files_and_reused_revisions(seed):
    assert early_keys(seed) == []


def test_keys_are_due_early_without_the_check_of_the_log_entry(monkeypatch):
    monkeypatch.setattr(key_ages, "is_contradicted", lambda ages, view: ages.cluster not in (None, view.status.cluster))
    assert any(map(early_keys, range(12)))
