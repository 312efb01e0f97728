"""The handshake: which processes a member talks to.

A node also accepts processes that are not in its configuration. Its configuration may be out of date, so such a process
may even be the leader. A process without a cluster is accepted so that it can ask to join. But votes and
acknowledgements count only from the incarnation in the configuration (`RaftState.is_current_member`), because a member
with an empty volume has forgotten its votes.

These processes are rejected, with the given kind of `Rejection`:

- members of another cluster (`other-cluster`), processes with this node's own name (`duplicate-name`), processes
  without a common protocol version (`version`), and processes with an invalid hello (`malformed`);
- `removed`: members that a committed configuration removed. They get no heartbeats, and would disrupt the cluster with
  elections;
- `stale-process`: of two processes on one volume, the one with the lower generation. The highest generation of each
  incarnation is synced before the acceptance takes effect, so the older process is fenced by every member that has
  accepted the newer one;
- `rolled-back`: a process whose volume lacks what it granted or acknowledged to this node, such as a restored disk
  image. The signs are a lower term; or an equal term with a missing vote or a shorter log than acknowledged; or a log
  that lacks acknowledged entries which this node knows to be committed. A log that a later leader truncated shows none
  of these signs;
- `name-conflict`: a process with the name of a connected member, but another volume. It can join once that member has
  disconnected.

A process that was rejected by its own cluster as removed, stale or rolled back is *fenced*: it no longer takes part in
Raft.
"""

from raftq_k8s.raft import other_clusters
from raftq_k8s.raft.config import VersionRange
from raftq_k8s.raft.membership import Hello, Identity, Member, Rejection
from raftq_k8s.raft.output import PeerAccepted
from raftq_k8s.raft.persistence import KnownProcess
from raftq_k8s.raft.progress import Candidate, Leader, PeerHistory
from raftq_k8s.raft.reconfiguration import removed_member
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Instant, MemberId, Term

MAX_KNOWN_NON_MEMBERS = 64
"""Limit on the stored handshakes of peers that are not members. When a new handshake is recorded, older ones beyond
this limit are deleted.

The limit keeps peers with arbitrary names from filling the volume.
"""

_FENCING_REJECTIONS = frozenset({"removed", "stale-process", "rolled-back"})


def on_hello(state: RaftState, hello: Hello) -> bool:
    """Accept or reject the handshake of a peer, and return whether it was accepted.

    The answer appears in a later `Output`. A new process is accepted only after its identity is synced to disk. Other
    messages do not wait for that write, so a restarted peer does not delay votes or acknowledgements.
    """
    identity = hello.identity
    rejection = _rejection_reason(state, hello)
    if rejection is not None:
        state.count_ignored(f"hello-{rejection.kind}")
        if rejection.kind == "other-cluster":
            other_clusters.met(state, hello)
        state.reject_process(identity, rejection)
        return False
    state.other_members.pop(identity.member, None)
    _record_process(state, identity)
    state.protocol_versions[identity.member] = VersionRange(hello.protocol_min, hello.protocol_max)
    previous = _connected_process(state, identity.member)
    if previous is not None and previous.incarnation != identity.incarnation:
        state.reject_process(previous, _name_conflict(identity.member))
    accepted = state.accepted.get(identity.member)
    if state.known_processes_changed or accepted is None or not accepted.is_same_process(identity):
        state.send_after_writes(PeerAccepted(identity))
    else:  # a reconnect: the process was synced at its first handshake
        state.send(PeerAccepted(identity))
    return True


def peer_lost(state: RaftState, peer: MemberId) -> None:
    """Record that the connection to a peer broke.

    If the peer is not a member, its handshake is forgotten. This keeps peers with arbitrary names from filling the
    memory.
    """
    state.connected.discard(peer)
    if peer not in state.configuration.incarnations:
        state.accepted.pop(peer, None)
        if _connected_process(state, peer) is None:
            state.protocol_versions.pop(peer, None)


def rejected_by(state: RaftState, peer: Identity, rejection: Rejection, now: Instant) -> None:
    """Fence this process if a peer of its own cluster has rejected it as removed, stale or rolled back."""
    if peer.cluster == state.identity.cluster and rejection.kind in _FENCING_REJECTIONS:
        state.fence(rejection, now)
        state.discard_messages()


def _connected_process(state: RaftState, name: MemberId) -> Identity | None:
    """Return the connected process of the peer `name`, or `None` if there is none.

    A process also counts if its accepted handshake is still being written to disk.
    """
    known = [process for process in state.accepted_processes if process.member == name]
    return known[-1] if known and (name in state.connected or known[-1] != state.accepted.get(name)) else None


def _record_process(state: RaftState, identity: Identity) -> None:
    member = Member(identity.member, identity.incarnation)
    latest = KnownProcess(identity.member, identity.incarnation, identity.generation, identity.boot)
    if state.known_processes.get(member) == latest:
        return
    others = [known for known in state.known_processes if not state.configuration.includes(known) and known != member]
    for other in others[: max(0, len(others) - MAX_KNOWN_NON_MEMBERS)]:
        del state.known_processes[other]
    state.known_processes[member] = latest
    state.known_processes_changed = True
    state.removal_requests.pop(member, None)  # the process that asked to leave has exited, and the new one stays


def _rejection_reason(state: RaftState, hello: Hello) -> Rejection | None:
    identity = hello.identity
    me = state.identity
    name = identity.member
    member = Member(identity.member, identity.incarnation)
    committed = state.configurations.at(state.commit).membership
    if not hello.is_valid:
        return Rejection("malformed", f"the handshake message from {name} is invalid")
    if name == me.member:
        return Rejection(
            "duplicate-name", f"two members are configured with the name {name}; give each member a unique name"
        )
    if identity.cluster not in (None, me.cluster):
        return Rejection(
            "other-cluster",
            f"{name} belongs to cluster {identity.cluster}, but {me.member} belongs to cluster {me.cluster}",
        )
    versions = VersionRange(hello.protocol_min, hello.protocol_max)
    if versions.newest < committed.cluster_version or not state.config.supported_versions.overlaps(versions):
        return _no_common_version(state, hello, committed.cluster_version)
    if member in committed.tombstones:
        return removed_member(state, name)
    if (stale := _stale_process(state, identity)) is not None:
        return stale
    if _is_rolled_back(state, hello):
        return Rejection(
            "rolled-back", f"the volume of {name} is an old copy: it lacks data that {name} confirmed to {me.member}"
        )
    connected = _connected_process(state, name)
    if connected is None or state.configuration.includes(member):
        return None
    return _name_conflict(name) if state.configuration.includes(Member(name, connected.incarnation)) else None


def _no_common_version(state: RaftState, hello: Hello, version: int) -> Rejection:
    own = state.config.supported_versions
    return Rejection(
        "version",
        f"{hello.identity.member} runs an incompatible raftq version; upgrade the older members, one version at a time "
        f"({hello.identity.member} supports protocol versions {hello.protocol_min} to {hello.protocol_max}, "
        f"{state.me} supports {own.oldest} to {own.newest}, and the cluster uses {version})",
    )


def _name_conflict(name: MemberId) -> Rejection:
    return Rejection(
        "name-conflict",
        f"another {name} is connected with a different volume; wait until it disconnects, or use unique names",
    )


def _stale_process(state: RaftState, identity: Identity) -> Rejection | None:
    latest = state.known_processes.get(Member(identity.member, identity.incarnation))
    if latest is None or (latest.generation, latest.boot) == (identity.generation, identity.boot):
        return None
    if identity.generation > latest.generation:
        return None
    return Rejection(
        "stale-process",
        "another process used the same volume; stop the rejected one. If it has an old copy, see docs/recovery.md "
        f"(the volume's start counter is {identity.generation} for {identity.member}, and was {latest.generation} "
        "for the other process)",
    )


def _is_rolled_back(state: RaftState, hello: Hello) -> bool:
    """Return whether a restarted peer has lost data that it had already confirmed to this node. That data can be its
    term, its vote or log entries.

    Only a new process is checked. The hello of a known process may simply be older than its other messages.
    """
    history = state.peer_histories.get(hello.identity.member)
    if history is None or history.process.incarnation != hello.identity.incarnation:
        return False
    if history.process.is_same_process(hello.identity):
        return False
    return history.contradicts(hello, state.me)


def _history_of(state: RaftState, peer: MemberId) -> PeerHistory:
    process = state.accepted[peer]
    history = state.peer_histories.get(peer)
    if history is None or history.process.incarnation != process.incarnation:
        history = state.peer_histories[peer] = PeerHistory(process)
    history.process = process
    return history


def record_vote(state: RaftState, peer: MemberId, term: Term) -> None:
    if isinstance(state.role, Candidate | Leader) and term == state.term:
        history = _history_of(state, peer)
        history.enter_term(term)
        history.voted = True


def record_acknowledgement(state: RaftState, peer: MemberId, term: Term) -> None:
    """Remember how much of the log a peer has acknowledged. This is used later to detect that the peer's volume was
    replaced with an old copy.
    """
    leader = state.role
    if isinstance(leader, Leader) and term == state.term and peer in leader.progress:
        match = leader.progress[peer].match_index
        history = _history_of(state, peer)
        history.enter_term(term)
        history.acknowledged_index = match
        history.committed_index = max(history.committed_index, min(match, state.commit))
