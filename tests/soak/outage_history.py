"""Judges whether the leader's Service had a working endpoint whenever that was possible. All functions are pure.

The input is a series of samples. Each has the outcome of one new connection, and the state of the members according to
Kubernetes and to the injected faults. No agent is asked who is fit, or whether a back-off applies.

 1. An *outage* is a period in which the leader's server does not answer. It ends after `STABLE_S` of answers.
 2. Its time is *counted* while a quorum runs and one of its members is fit. The count restarts if that ends. A member
    with a full volume counts as fit here, because it must serve if no other member can.
 3. The count pauses while Kubernetes still shows a leader with a broken application as Ready.
 4. The count also pauses during the documented back-off, if the leader's pod broke while it led, and during the
    grace period of a leader whose agent has just started and whose pod has not been Ready since. The back-off
    excuses no outage of a leader that is Ready, or whose pod no longer matches the selector.
 5. The counted time must not exceed `LIMIT_S`, or `LIMIT_WITHOUT_API_S` if the leader has lost the Kubernetes API.

The constants repeat the manual instead of importing the agent's, so that a change of the agent cannot change the rules.
"""

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

LIMIT_S = 10.0
LIMIT_WITHOUT_API_S = 30.0
STABLE_S = 1.0
STARTUP_S = 10.0
FIRST_BACK_OFF_S = 10.0
MAX_BACK_OFF_S = 60.0
CALM_S = 60.0
"""The back-off is reset if this time passes after its end without a handover that counts."""
SETTLED_S = 60.0
"""A handover counts towards the back-off only if the leader broke within this time of its election."""


class MemberState(NamedTuple):
    name: str
    agent: str | None
    """ID of the agent's container, or `None` if the agent is not running or the pod is terminating."""
    ready: bool = True
    leads: bool = False
    broken: bool = False
    """Whether the test has broken the application, even if Kubernetes does not show that yet."""
    reaches_api: bool = True
    stalled: bool = False
    """Whether the test has frozen the agent. Unlike a restarted agent, it still remembers its handovers afterwards."""
    selected: bool = True
    """Whether the pod has the labels that the Services select, apart from the leader label."""
    volume_full: bool = False
    led_s: float = 0.0
    """Seconds since the election of this member, if it has the leader label."""

    @property
    def runs(self) -> bool:
        return self.agent is not None and not self.stalled

    @property
    def is_fit(self) -> bool:
        return self.runs and self.ready and not self.broken and self.reaches_api and self.selected


class Sample(NamedTuple):
    at: float
    members: tuple[MemberState, ...]
    voters: int
    answered_by: str | None = None
    served: bool = False
    """Whether the answer came from the leader's server."""

    @property
    def leader(self) -> MemberState | None:
        return next((each for each in self.members if each.leads), None)

    @property
    def could_be_served(self) -> bool:
        running = sum(each.runs for each in self.members)
        return running > self.voters // 2 and any(each.is_fit for each in self.members)


class PastHandover(NamedTuple):
    """A handover by a leader that broke soon after its election. It lengthens the back-off while `agent` runs."""

    at: float
    agent: str


class Outage(NamedTuple):
    started_at: float
    total_s: float
    failed_s: float
    """The part in which connections failed. In the rest, a follower answered."""
    counted_s: float
    back_off_s: float
    startup_s: float
    limit_s: float

    @property
    def is_violation(self) -> bool:
        return self.counted_s > self.limit_s


class Judgement(NamedTuple):
    outages: list[Outage]
    handovers: tuple[PastHandover, ...]
    """Pass these to `judge` together with the samples that follow."""


class _Step(NamedTuple):
    sample: Sample
    seconds: float
    in_back_off: bool
    in_startup: bool


def judge(samples: Sequence[Sample], handovers: tuple[PastHandover, ...] = ()) -> Judgement:
    """Return the outages in `samples`, including one that has not ended. Each sample applies until the next one."""
    steps = []
    grace_ends_at = {each.agent: -math.inf for first in samples[:1] for each in first.members}
    healthy_leader = None  # the agent of the last leader, if its pod has been Ready while it led
    healthy_s = 0.0  # for how long that leader had led when it broke
    for sample, following in pairwise(samples):
        leader, running = sample.leader, {each.agent: each for each in sample.members if each.agent}
        handovers = tuple(each for each in handovers if each.agent in running)
        previous = running.get(healthy_leader)
        is_routable = previous is not None and previous.reaches_api and previous.selected
        has_broken = is_routable and not previous.ready
        has_crashed = is_routable and previous.broken  # the agent hands over before Kubernetes shows a crash
        if leader and leader.agent != healthy_leader:
            if (has_broken or has_crashed) and healthy_s < SETTLED_S:
                handovers += (PastHandover(sample.at, healthy_leader),)
            healthy_leader = leader.agent if leader.ready else None
        if leader and leader.ready:
            healthy_s = leader.led_s
        in_back_off = has_broken and leader == previous and sample.at < back_off_ends_at(handovers)
        for agent, member in running.items():
            grace_ends_at[agent] = -math.inf if member.ready else grace_ends_at.get(agent, sample.at + STARTUP_S)
        in_startup = leader is not None and sample.at < grace_ends_at.get(leader.agent, -math.inf)
        if not sample.served:
            steps.append(_Step(sample, following.at - sample.at, in_back_off, in_startup))
    return Judgement([_measure(each) for each in _split_into_outages(steps)], handovers)


def back_off_ends_at(handovers: Sequence[PastHandover]) -> float:
    """Return the time until which a leader that breaks may keep its leadership."""
    ends_at, delay_s = -math.inf, 0.0
    for handover in handovers:
        delay_s = min(2 * delay_s, MAX_BACK_OFF_S) if handover.at < ends_at + CALM_S else FIRST_BACK_OFF_S
        ends_at = handover.at + delay_s
    return ends_at


def _split_into_outages(unserved: Sequence[_Step]) -> Iterator[list[_Step]]:
    outage: list[_Step] = []
    for step in unserved:
        if outage and step.sample.at - (outage[-1].sample.at + outage[-1].seconds) >= STABLE_S:
            yield outage
            outage = []
        outage.append(step)
    if outage:
        yield outage


def _measure(steps: Sequence[_Step]) -> Outage:
    longest_s = counted_s = back_off_s = startup_s = 0.0
    for sample, seconds, in_back_off, in_startup in steps:
        leader = sample.leader
        if not sample.could_be_served:
            counted_s = 0.0
        elif in_back_off:
            back_off_s += seconds
        elif in_startup:
            startup_s += seconds
        elif not (leader and leader.broken and leader.ready):
            counted_s += seconds
        longest_s = max(longest_s, counted_s)
    has_lost_api = any(each.leads and not each.reaches_api for step in steps for each in step.sample.members)
    return Outage(
        started_at=steps[0].sample.at,
        total_s=sum(step.seconds for step in steps),
        failed_s=sum(step.seconds for step in steps if step.sample.answered_by is None),
        counted_s=longest_s,
        back_off_s=back_off_s,
        startup_s=startup_s,
        limit_s=LIMIT_WITHOUT_API_S if has_lost_api else LIMIT_S,
    )


def format_samples(samples: Sequence[Sample]) -> str:
    """Return one line for each change, with the seconds since the first sample."""
    lines, before = [], None
    for sample in samples:
        answer = f"{sample.answered_by} as {'leader' if sample.served else 'follower'}" if sample.answered_by else "-"
        state = f"{answer:20} {'  '.join(map(_describe, sample.members))}"
        if state != before:
            lines.append(f"{sample.at - samples[0].at:6.1f} {state}")
        before = state
    return "\n".join(lines)


def _describe(member: MemberState) -> str:
    facts = {
        "leader": member.leads,
        "down": member.agent is None,
        "stalled": member.stalled,
        "unready": not member.ready,
        "broken": member.broken,
        "no API": not member.reaches_api,
        "relabelled": not member.selected,
        "full": member.volume_full,
    }
    return f"{member.name}({', '.join(fact for fact, applies in facts.items() if applies)})"
