"""Decides what a keeper does with its own server. This module has no I/O, and reads no clock.

A write is *confirmed* once the primary and one replica have it. The rules keep it through the failure of any one pod:

 1. *Only the primary is open.* Every other server listens on a port that clients do not use.
 2. *Detach, then report.* In each new Raft term, a keeper cuts its server off from its clients and its primary. Only
    then does it report its data for that term. A former primary can get no confirmation from a detached server.
 3. *A restarted server is not intact*, because it may have forgotten writes that it confirmed. It is intact again once
    it has copied a primary or become one.
 4. *All but one.* The leader needs intact reports from all members but one. Each confirmed write was on two servers, so
    the newest of these reports includes it. The leader fetches that data before it opens its own server.
 5. *The mark orders the data.* A new primary first writes its term and name into the data. Data with a later mark is
    newer, whatever the offsets say. A term therefore has at most one promotion, and no leader replaces a later mark.
 6. *Follow only the primary of the current term.*
 7. *Wait for the last member too, if it may be healthy.* It may be the former primary, with unconfirmed writes.
 8. *With fewer intact servers, only the last primary can be trusted.* Finding it takes the reports of all members. If
    it has lost its data, or has restarted while one of its replicas has not, the leader waits for a person to choose.
 9. *The primary's disk has every acknowledged write*, as rule 8 assumes. A server syncs each write before it replies,
    but not while it saves a new copy. The leader therefore opens its server only after that copy is on disk.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum, auto

DEFAULT_TIMEOUT_S = 5.0
"""A server that does not respond for this long has failed. After a transfer, rule 7 waits equally long."""
PATIENCE_AFTER_FAILURE_S = 0.2


class Phase(StrEnum):
    UNKNOWN = auto()  # the server is new to the keeper, or a command may have been interrupted
    DETACHED = auto()  # the data does not change
    SHARING = auto()  # the data does not change, and the leader can fetch it
    FETCHING = auto()  # the leader copies newer data from another member
    PRIMARY = auto()
    REPLICA = auto()


class Command(StrEnum):
    RESET = auto()  # detach, and start a new history, so that the next copy is a whole one
    DETACH = auto()
    SHARE = auto()
    FETCH = auto()
    PROMOTE = auto()
    FOLLOW = auto()


@dataclass(frozen=True)
class Server:
    """What a running server says about itself."""

    run: str  # identifies the process
    mark_term: int  # 0 if the data has no mark
    mark_author: str
    history: str  # identifies the replication stream
    offset: int  # the position in that stream
    keys: int
    is_source: bool  # whether others can copy from it although it has no primary
    is_linked: bool  # whether it has copied another server, and now receives that server's stream
    is_saved: bool = True  # whether its data is on disk. Older keepers do not report this.


@dataclass(frozen=True)
class State:
    """What a keeper remembers. It must survive a restart of the keeper, but not one of the whole pod."""

    run: str = ""
    phase: Phase = Phase.UNKNOWN
    term: int = 0  # the term in which the server was last detached
    is_intact: bool = False
    promoted_in: int = 0
    wanted_run: str = ""  # the process from which the leader needs data


@dataclass(frozen=True)
class Report:
    name: str
    state: State = State()
    server: Server | None = None  # None if the server does not respond
    is_chosen: bool = False  # by a person

    def server_in(self, term: int) -> Server | None:
        """Return the server if it has been detached in `term` (rule 2)."""
        if self.server is None or self.server.run != self.state.run:
            return None
        return self.server if self.state.term == term and self.state.phase is not Phase.UNKNOWN else None


@dataclass(frozen=True)
class Cluster:
    """The view of the agent in this pod."""

    term: int
    leader: str | None
    members: frozenset[str]
    connected: frozenset[str]  # the other members that the agent reaches
    was_transferred: bool  # whether the term began with a transfer of the leadership


@dataclass(frozen=True)
class Change:
    """Run the command, if there is one, and then remember `state`."""

    state: State
    command: Command | None = None
    source: str = ""  # the member to copy from

    def unfinished(self, before: State) -> State:
        """Return what to remember before the command starts. It is true however much of the command runs."""
        is_intact = before.is_intact and self.state.is_intact
        return replace(before, phase=Phase.UNKNOWN, is_intact=is_intact, promoted_in=self.state.promoted_in)


@dataclass(frozen=True)
class HandOver:
    successor: str
    fallbacks: tuple[str, ...] = ()  # to try in this order if the agent refuses, as for a member with `nofailover`


@dataclass(frozen=True)
class Wait:
    reason: str


def decide(
    own: Report,
    others: Mapping[str, Report],
    cluster: Cluster,
    detached_for_s: float,
    timeout_s: float = DEFAULT_TIMEOUT_S,
) -> Change | HandOver | Wait | None:
    """Return the next step, or `None` if the server is a working primary or replica. `others` may be outdated."""
    state, server = own.state, own.server
    leads = cluster.leader == own.name
    if server is None:
        return _hand_over(own, others, cluster) if leads else Wait("the server in this pod")
    if server.run != state.run:
        restarted = State(server.run, Phase.DETACHED, cluster.term, is_intact=False, promoted_in=state.promoted_in)
        return Change(restarted, Command.RESET)
    if state.phase is Phase.REPLICA and server.is_linked and not state.is_intact:
        return Change(replace(state, is_intact=True))
    if state.term != cluster.term or state.phase is Phase.UNKNOWN:
        return _detach(state, cluster)
    if cluster.leader is None:
        return Wait("a Raft leader")
    if state.phase is Phase.PRIMARY:
        return None
    if state.phase is Phase.REPLICA:
        return None if server.is_linked else Wait(f"the data of the primary {cluster.leader}")
    if not leads:
        return _follow(state, server, others.get(cluster.leader, Report(cluster.leader)))
    if state.promoted_in == cluster.term and len(cluster.members) > 1:
        return _hand_over(own, others, cluster)
    reports = {**others, own.name: own}
    is_outdated = any(each.mark_term > cluster.term for each in _detached_servers(reports, cluster).values())
    if is_outdated and not any(report.is_chosen for report in reports.values()):
        return Wait("a later term, or for a person to choose the data if it is from another Raft cluster")
    if state.wanted_run:
        return _fetch_and_promote(state, server, reports, cluster)
    source = choose_source(reports, cluster, detached_for_s, timeout_s)
    return source if isinstance(source, Wait) else Change(replace(state, wanted_run=reports[source].state.run))


def choose_source(
    reports: Mapping[str, Report], cluster: Cluster, detached_for_s: float, timeout_s: float
) -> str | Wait:
    """Return the member whose data the next primary starts with."""
    servers = _detached_servers(reports, cluster)
    intact = {name: server for name, server in servers.items() if reports[name].state.is_intact and server.mark_term}
    if intact and len(intact) >= len(cluster.members) - 1:
        failed = {name for name, report in reports.items() if report.server is None}
        expected = cluster.connected - servers.keys() - failed
        patience_s = timeout_s if cluster.was_transferred else PATIENCE_AFTER_FAILURE_S
        if expected and detached_for_s < patience_s:
            return Wait(f"the report of {', '.join(sorted(expected))}")
        return _newest(intact)
    if chosen := {name: server for name, server in servers.items() if reports[name].is_chosen}:
        return _newest(chosen)
    if missing := cluster.members - servers.keys():
        return Wait(f"{', '.join(sorted(missing))}, which may have the newest data ({_describe(servers, intact)})")
    return _last_primary(servers, intact)


def _last_primary(servers: Mapping[str, Server], intact: Mapping[str, Server]) -> str | Wait:
    """Apply rule 8 to the servers of all members."""
    name = _newest(servers)
    newest = servers[name]
    if not newest.mark_term:  # a new installation, perhaps with imported data
        if sum(server.keys > 0 for server in servers.values()) <= 1:
            return max(servers, key=lambda each: servers[each].keys)
        doubt = "several members have data without a mark"
    elif newest.mark_author != name:
        doubt = f"the last primary {newest.mark_author} has lost its data"
    elif name not in intact and any(server.mark_term == newest.mark_term for server in intact.values()):
        doubt = f"the last primary {name} has restarted, and an intact replica may have more"
    else:
        return name
    return Wait(f"a person to choose the data, because {doubt} ({_describe(servers, intact)})")


def _fetch_and_promote(state: State, own: Server, reports: Mapping[str, Report], cluster: Cluster) -> Change | Wait:
    servers = _detached_servers(reports, cluster)
    name = next((name for name, server in servers.items() if server.run == state.wanted_run), None)
    if name is None:  # the source has failed, so choose again
        return _detach(state, cluster)
    source = servers[name]
    if own.history == source.history and own.offset >= source.offset:
        if state.phase is Phase.FETCHING:  # the source may become a later primary, whose writes this link would confirm
            return Change(replace(state, phase=Phase.DETACHED), Command.DETACH)
        if not own.is_saved:
            return Wait("the server in this pod to save its copy")
        return Change(State(state.run, Phase.PRIMARY, state.term, True, promoted_in=state.term), Command.PROMOTE)
    if state.phase is Phase.DETACHED and source.is_source:
        is_intact = state.is_intact and reports[name].state.is_intact
        return Change(replace(state, phase=Phase.FETCHING, is_intact=is_intact), Command.FETCH, name)
    return Wait(f"the data of {name}")


def _follow(state: State, own: Server, leader: Report) -> Change | Wait:
    if leader.server_in(state.term):
        if leader.state.phase is Phase.PRIMARY:
            return Change(replace(state, phase=Phase.REPLICA), Command.FOLLOW, leader.name)
        if leader.state.wanted_run == own.run and not own.is_source:
            return Change(replace(state, phase=Phase.SHARING), Command.SHARE)
    return Wait(f"the leader {leader.name} to become the primary; the log of its keeper has details")


def _detach(state: State, cluster: Cluster) -> Change:
    return Change(replace(state, phase=Phase.DETACHED, term=cluster.term, wanted_run=""), Command.DETACH)


def _hand_over(own: Report, others: Mapping[str, Report], cluster: Cluster) -> HandOver | Wait:
    """Ask for a new term. Any successor is safe, but the one with the newest data has nothing to fetch.

    A member without a running server is the last resort, and hands the leadership back. If this member has no server
    either, they would pass it back and forth.
    """
    names = _newest_first(_detached_servers(others, cluster))
    if names and own.server is not None:
        names += sorted(cluster.connected - set(names))
    return HandOver(names[0], tuple(names[1:])) if names else Wait("a running server in any pod")


def _detached_servers(reports: Mapping[str, Report], cluster: Cluster) -> dict[str, Server]:
    names = sorted(cluster.members & reports.keys())
    return {name: server for name in names if (server := reports[name].server_in(cluster.term))}


def _newest(servers: Mapping[str, Server]) -> str:
    return _newest_first(servers)[0]


def _newest_first(servers: Mapping[str, Server]) -> list[str]:
    def rank(name: str) -> tuple[int, bool, int]:
        server = servers[name]
        return server.mark_term, server.mark_author == name, server.offset

    return sorted(servers, key=rank, reverse=True)


def _describe(servers: Mapping[str, Server], intact: Mapping[str, Server]) -> str:
    return "; ".join(
        f"{name}: term {server.mark_term}, {server.keys} keys, {'intact' if name in intact else 'restarted'}"
        for name, server in servers.items()
    )
