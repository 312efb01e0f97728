"""Real drivers that start and stop on volumes that a test can copy. They shake hands, and reject each other.

Like an agent, a member that learns before it has caught up that its volume is rolled back archives the volume and
rejoins, once the others have a leader. So does a member whose document differs, as if an operator restarted its agent.
"""

import io
import json
from collections import deque
from copy import deepcopy
from itertools import combinations, count

from raftq_k8s.node import offline_recovery
from raftq_k8s.node.proposals import Proposal, Token
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.output import PeerAccepted
from raftq_k8s.raft.types import ClusterId, Incarnation
from raftq_k8s.state.commands import Applied, PutKey, encode
from raftq_k8s.storage.volume import MemoryVolume, VolumeState
from tests.support.raft.driver_cluster import DriverNode, empty_volume, record

REDIAL_MS = 500.0
SNAPSHOT_ENTRIES = 8
_JOIN_ONLY = BootstrapRule((), proposer=None)


def in_memory(state):
    """Return a `Volume` that reads and changes the `VolumeState` of a member."""
    volume = MemoryVolume(state.member)
    volume._state = state
    return volume


class RestorableMembers:
    def __init__(self, names, rng, entries_kept=0):
        self.now = 10_000.0
        self.volumes = {name: empty_volume(name, record(*names)) for name in names}
        self.running = {}
        self.archives = []
        self.cut = set()
        """Members whose messages are lost, although their connections stay open."""
        self.acknowledged = set()
        """Keys whose writes have been acknowledged."""
        self._rng = rng
        self._config = RaftConfig(entries_kept_behind_snapshot=entries_kept, replace_incarnation_after=2000.0)
        self._network = deque()
        self._dial_at = {}
        self._numbers = count(1)
        self._keys = {}

    # -------------------------------------------------------------------------------------------------------- processes

    def start(self, *names):
        for name in names:
            if name not in self.volumes:
                self.volumes[name] = self._blank_volume(name)
            bounds = SnapshotBounds(after_entries=SNAPSHOT_ENTRIES)
            seed = self._rng.getrandbits(48)
            self.running[name] = DriverNode(self.volumes[name], _JOIN_ONLY, seed, self.now, set(), self._config, bounds)

    def stop(self, *names):
        """Kill the processes, by default all. Their unsynced writes are lost."""
        for name in names or list(self.running):
            for other in self.running.keys() - {name}:
                self._disconnect(name, other)
            del self.running[name]

    def status(self, name):
        return self.running[name].driver.status(self.now)

    @property
    def leader(self):
        established = [name for name, node in self.running.items() if node.driver.leadership.established]
        return max(established, key=lambda name: self.running[name].driver.leadership.term, default=None)

    @property
    def stopped(self):
        """Running members that count as rolled back."""
        return {name for name in self.running if self.status(name).fenced == "rolled-back"}

    # ---------------------------------------------------------------------------------------------------------- volumes

    def copy(self, name):
        return deepcopy(self.volumes[name])

    def restore(self, copies):
        self.stop()
        self.volumes = copies
        self.archives.clear()
        self.cut.clear()

    def archive(self, name):
        self.archives.append(self.volumes.pop(name))

    def rebuild(self, first, state):
        """Do what `raftq rebuild` does with a backup of `state`: archive all volumes, and give `first` the data."""
        self.stop()
        for name in list(self.volumes):
            self.archive(name)
        index = max(each.last_index for each in self.archives)
        term = max(each.hard_state.term for each in self.archives)
        header = offline_recovery.BackupHeader(ClusterId("cluster"), index, term)
        backup = io.BytesIO(b"".join(state.freeze(for_backup=True).chunks(1 << 16)))
        self.volumes[first] = self._blank_volume(first)
        restored = offline_recovery.read_backup_state(backup)
        offline_recovery.start_from_backup(in_memory(self.volumes[first]), header, restored, ClusterId("rebuilt"))

    def _blank_volume(self, name):
        return VolumeState(name, Incarnation(f"volume-{name}-{next(self._numbers)}"))

    # ---------------------------------------------------------------------------------------------------------- clients

    def submit(self, writes=1):
        """Give the leader, if there is one, writes of new keys. Do not wait for them."""
        if (leader := self.leader) is None:
            return
        for _ in range(writes):
            token = Token(next(self._numbers))
            self._keys[token] = key = f"k{token}"
            self.running[leader].driver.submit([Proposal(token, encode(PutKey(key, b"1")), self.now + 5000)])

    def write(self, writes=1):
        self.submit(writes)
        self.advance(20)

    def keys(self, name):
        return set(json.loads(self.running[name].document.whole()[0]))

    # ------------------------------------------------------------------------------------------------------------- time

    def advance(self, milliseconds):
        end = self.now + milliseconds
        while True:
            self._archive_rolled_back_volumes()
            self._dial()
            while self.step():
                pass
            if self.now >= end:
                return
            wake_at = min((node.driver.wake_at for node in self.running.values()), default=end)
            self.now = min(end, max(self.now + 1, wake_at), self.now + REDIAL_MS)
            for node in self.running.values():
                node.driver.tick(self.now)

    def until(self, condition, milliseconds=60_000):
        end = self.now + milliseconds
        while not condition():
            assert self.now < end, [self.status(name) for name in self.running]
            self.advance(100)

    def step(self):
        """Carry out each member's actions and disk operations once, and deliver one message. Return whether there was
        anything to do."""
        is_busy = bool(self._network)
        for node in self.running.values():
            if node.writes:
                node.end_a_write(self.now)
            elif node.loads:
                node.load(self.now)
            if (actions := node.driver.next_actions(self.now)) is not None:
                self._execute(node, actions)
            is_busy = is_busy or bool(actions or node.writes or node.loads)
        if self._network:
            sender, destination, messages = self._network.popleft()
            if destination in self.running and not {sender.member, destination} & self.cut:
                self.running[destination].driver.receive(sender, messages, self.now)
        return is_busy

    def _execute(self, node, actions):
        node.writes.extend(actions.writes)
        node.loads.extend(actions.loads)
        for result in actions.handshakes:
            self._finish_handshake(node, result)
        for destination, messages in actions.messages.items():
            if destination in node.connected:
                self._network.append((node.driver.identity, destination, messages))
        self.acknowledged |= {self._keys[token] for token, outcome in actions.resolved if isinstance(outcome, Applied)}
        if actions.hello_changed:
            for name in sorted(node.connected):
                self.running[name].driver.handshake(node.driver.hello(), self.now)

    def _archive_rolled_back_volumes(self):
        for name, node in list(self.running.items()):
            kind = node.driver.fenced and node.driver.fenced.kind
            if (kind == "diverged" or (kind == "rolled-back" and not self.status(name).caught_up)) and self.leader:
                self.stop(name)
                self.archive(name)
                self.start(name)

    # ------------------------------------------------------------------------------------------------------ connections

    def _dial(self):
        for pair in combinations(sorted(self.running), 2):
            one, other = (self.running[name] for name in pair)
            if other.name not in one.connected and self.now >= self._dial_at.get(pair, 0):
                self._dial_at[pair] = self.now + REDIAL_MS
                one.driver.handshake(other.driver.hello(), self.now)
                other.driver.handshake(one.driver.hello(), self.now)

    def _finish_handshake(self, node, result):
        peer = self.running.get(result.identity.member)
        if peer is None or not peer.driver.identity.is_same_process(result.identity):
            return
        if isinstance(result, PeerAccepted):
            node.connected.add(peer.name)
        else:
            peer.driver.rejected_by(node.driver.identity, result.rejection, self.now)
            self._disconnect(node.name, peer.name)

    def _disconnect(self, *pair):
        for name, other in (pair, pair[::-1]):
            self.running[name].connected.discard(other)
            self.running[name].driver.peer_lost(other, self.now)
