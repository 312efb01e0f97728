"""Protocol conversations as readable text: `scripts/*.txt`.

A line is a command, and the lines with `=>` after it are everything that happens because of it. `pytest
--update-scripts` rewrites them, so that a change of the protocol is a readable diff.

    cluster a b c                  members with empty disks
    cluster a b c with max_voters=2    the same, with settings of `RaftConfig`
    elect a                        wait until a is the leader
    advance 600ms                  let time pass; messages and disks are fast
    propose a TEXT                 pass the leader a command
    isolate a / heal               cut all connections of a / restore all
    crash a / start a
    lost a                         all connections to a break
    campaign a                     the election timeout of a expires
    show                           print the state of each member
    observe a 7                    a sees term 7 outside of Raft
    slow a / quick a               writes of a do not complete / complete again
    transfer a b / cancel a        transfer leadership from a to b / cancel that
    hold / late                    delay each `TimeoutNow` from here on / deliver them
    read a                         a client reads from a
    snapshot a                     a saves a snapshot of its state
    join d                         d, possibly a new process, asks to join
    wipe a                         a loses its volume and restarts
    leave a                        a asks to be removed
    voters a x y z                 the leader a makes x, y and z the voters in one change
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.membership import Member, Membership, Rejection, ReplaceVoters
from raftq_k8s.raft.messages import (
    AppendResponse,
    JoinRequest,
    JoinResponse,
    LeaveRequest,
    Message,
    SnapshotChunk,
    SnapshotResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from raftq_k8s.raft.output import LeadershipState, ReadFailure
from raftq_k8s.raft.types import NO_TERM, MemberId, Term
from tests.support.raft.raft_cluster import Cluster, Node

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


class ObservedCluster(Cluster):
    """Records what happens as sentences."""

    def __init__(self, *names: str, settings: RaftConfig) -> None:
        self.events: list[str] = []
        self.bases: dict[str, int] = {}
        self.previous: dict[str, tuple[LeadershipState, int]] = {}
        self.reads_started = 0
        self.reads_reported: set[tuple[str, int]] = set()
        self.held: list[Message] | None = None
        self.memberships: dict[str, tuple[Membership, Rejection | None]] = {}
        super().__init__(*names, settings=settings)
        self.observe()

    def report(self, event: str) -> None:
        self.events.append(event)

    def deliver(self, messages: list[Message] | None = None) -> int:  # type: ignore[override]
        batch = self.take() if messages is None else messages
        candidates: set[str] = set()
        if self.held is not None:
            self.held += [message for message in batch if isinstance(message, TimeoutNow)]
            batch = [message for message in batch if not isinstance(message, TimeoutNow)]
        for message in batch:
            if isinstance(message, VoteRequest):
                if message.source not in candidates:
                    candidates.add(message.source)
                    self.report(_vote_request(message))
            elif isinstance(message, JoinRequest | JoinResponse | LeaveRequest) or self._arrives(message):
                self._record_message(message)
        count = super().deliver(batch)
        self.observe()
        return count

    def _arrives(self, message: Message) -> bool:
        return (message.source, message.destination) not in self.cut

    def _record_message(self, message: Message) -> None:
        source, destination = message.source, message.destination
        match message:
            case TimeoutNow():
                self.report(f"{source} tells {destination} to start an election")
            case VoteResponse(granted=False, refusal_remaining=remaining) if remaining:
                self.report(f"{source} refuses {destination}: it refuses votes for another {remaining:.0f} ms")
            case VoteResponse(granted=False):
                self.report(f"{source} refuses {destination}, term {message.term}")
            case JoinRequest():
                self.report(f"{source} asks {destination} to join")
            case JoinResponse(granted=True):
                self.report(f"{source} confirms that {destination} is a member")
            case JoinResponse():
                self.report(f"{source} does not confirm {destination} yet")
            case LeaveRequest():
                self.report(f"{source} asks {destination} to be removed")
            case AppendResponse(success=False):
                self.report(f"{source} rejects entries after {message.index}, hint {message.hint_index}")
            case SnapshotChunk(metadata=metadata, offset=first):
                chunk = f"bytes {first} to {first + len(message.data)} of {metadata.size}"
                self.report(f"{source} sends {destination} its snapshot at {metadata.index}: {chunk}")
            case SnapshotResponse(installed=True):
                self.report(f"{source} has everything up to {message.index}")
            case SnapshotResponse():
                self.report(f"{source} has {message.offset} bytes of the snapshot")

    def observe(self) -> None:
        """Record what changed on each member since the last call."""
        for node in self.live:
            state = node.core.state
            previous, committed = self.previous.get(node.name, (None, 0))
            if previous is not None and state.leadership != previous:
                self.report(_leadership_change(node, previous, state.leadership))
            self._observe_membership(node)
            if state.commit > committed:
                self.report(f"{node.name} commits up to {state.commit}")
            self.previous[node.name] = state.leadership, state.commit
            if state.log.base != self.bases.get(node.name, 0):
                self.bases[node.name] = state.log.base
                self.report(f"{node.name}'s log starts after {state.log.base}")
            self._observe_reads(node)

    def _observe_membership(self, node: Node) -> None:
        state = node.core.state
        membership = state.configuration.membership
        previous = self.memberships.get(node.name)
        self.memberships[node.name] = membership, state.fenced
        if previous is None:
            return
        if previous[0] != membership:
            groups = {"voters": membership.voters, "outgoing": membership.outgoing, "learners": membership.learners}
            told = ", ".join(f"{title} {_names(members)}" for title, members in groups.items() if members)
            self.report(f"{node.name}'s configuration: {told}")
        if state.fenced is not None and previous[1] is None:
            self.report(f"{node.name} is fenced: {state.fenced.kind}")

    def _observe_reads(self, node: Node) -> None:
        for context in range(1, self.reads_started + 1):
            outcome = self.read_index(node.name, context)
            if outcome is not None and (node.name, context) not in self.reads_reported:
                self.reads_reported.add((node.name, context))
                failed = isinstance(outcome, ReadFailure)
                self.report(f"{node.name} {'fails' if failed else 'answers'} read {context}: {outcome}")

    def advance(self, milliseconds: float) -> None:
        super().advance(milliseconds)
        self.observe()

    def show(self) -> None:
        for node in self.nodes.values():
            if node.consensus is None:
                self.report(f"{node.name} is down")
                continue
            state = node.core.state
            commands = " ".join(command.decode() for command in node.commands)
            self.report(
                f"{node.name}: {state.leadership.role}, leader {state.leader or 'unknown'}, term {state.term}, "
                f"last index {state.log.last_index}, committed {state.commit}: {commands}".rstrip(": ")
            )


def _names(members: tuple[Member, ...]) -> str:
    return " ".join(member.name for member in members)


def _vote_request(request: VoteRequest) -> str:
    if request.transfer_id:
        return f"{request.source} requests votes for term {request.term} (leadership transfer)"
    return f"{request.source} requests {'pre-votes' if request.pre_vote else 'votes'} for term {request.term}"


def _leadership_change(node: Node, previous: LeadershipState, now: LeadershipState) -> str:
    match now:
        case LeadershipState(role="leader", established=True):
            return f"{node.name} is established as leader of term {now.term}"
        case LeadershipState(role="leader"):
            return f"{node.name} is leader of term {now.term}"
        case LeadershipState(role="follower", leader=None) if previous.role == "leader":
            return f"{node.name} steps down, term {now.term}"
        case LeadershipState(role="follower", leader=str() as leader):
            return f"{node.name} follows {leader}, term {now.term}"
        case _:
            return f"{node.name} is {now.role} in term {now.term}, no leader"


def run(script: str) -> Iterator[str]:
    cluster: ObservedCluster | None = None
    for line in script.splitlines():
        if line.startswith("=>"):
            continue
        yield line
        words = line.split()
        if not words or line.startswith("#"):
            continue
        if words[0] == "cluster":
            names, _, settings = line.removeprefix("cluster ").partition(" with ")
            numbers = {name: int(number) for name, number in (each.split("=") for each in settings.split())}
            cluster = ObservedCluster(*names.split(), settings=RaftConfig(**numbers))  # type: ignore[arg-type]
            continue
        assert cluster is not None, "a script starts with `cluster`"
        perform(cluster, words)
        cluster.observe()
        yield from (f"=> {event}" for event in cluster.events)
        cluster.events.clear()


def perform(cluster: ObservedCluster, words: list[str]) -> None:
    match words:
        case ["elect", name]:
            cluster.elect(name)
        case ["advance", time]:
            cluster.advance(float(time.removesuffix("ms")))
        case ["propose", name, text]:
            cluster.propose(name, text.encode())
            cluster.settle()
        case ["isolate", name]:
            cluster.isolate(name)
        case ["heal"]:
            cluster.heal()
        case ["crash", name]:
            cluster.nodes[name].crash()
            cluster.previous.pop(name)
        case ["start", name]:
            cluster.nodes[name].start()
        case ["lost", name]:
            for node in cluster.live:
                node.core.peer_lost(MemberId(name), cluster.now)
        case ["campaign", name]:
            cluster[name].state.election_at = cluster.now
        case ["observe", name, term]:
            cluster[name].observe_term(Term(int(term)), cluster.now)
            cluster.settle()
        case ["slow", name]:
            cluster.nodes[name].slow_disk = True
        case ["quick", name]:
            cluster.nodes[name].slow_disk = False
            cluster.settle()
        case ["transfer", name, target]:
            cluster[name].transfer(MemberId(target), cluster.now)
            cluster.settle()
        case ["cancel", name]:
            cluster.cancel_transfer(name)
            cluster.settle()
        case ["hold"]:
            cluster.held = []
        case ["late"]:
            late, cluster.held = cluster.held or [], None
            cluster.deliver(late)
            cluster.settle()
        case ["read", name]:
            cluster.reads_started += 1
            cluster.read(name, cluster.reads_started)
            cluster.settle()
        case ["snapshot", name]:
            cluster.snapshot(name)
        case ["join", name]:
            node = cluster.nodes.get(name) or cluster.add(name)
            leader = cluster.leader()
            assert leader is not None
            cluster.deliver([JoinRequest(node.name, MemberId(leader), NO_TERM, node.incarnation)])
            cluster.settle()
        case ["wipe", name]:
            cluster.nodes[name].wipe()
            cluster.nodes[name].start()
            cluster.previous.pop(name)
            cluster.memberships.pop(name)
        case ["leave", name]:
            cluster[name].request_removal(MemberId(name), cluster.now)
            cluster.settle()
        case ["voters", name, *voters]:
            cluster.change(name, ReplaceVoters(tuple(cluster.nodes[voter].member for voter in voters)))
            cluster.settle()
        case ["show"]:
            cluster.show()
        case _:
            raise ValueError(f"unknown command: {' '.join(words)}")


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_script(path: Path, request: pytest.FixtureRequest) -> None:
    happened = "\n".join(run(path.read_text())) + "\n"
    if request.config.getoption("--update-scripts"):
        path.write_text(happened)
    assert happened == path.read_text()
