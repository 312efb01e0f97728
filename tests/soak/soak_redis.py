"""`make soak-redis`: examples/redis_replicas through random single failures on the test cluster.

During each fault, two clients write through the Service `raftq-leader`, one of them with `WAIT 1`. A graceful event,
including the deletion of all pods, must lose no acknowledged write, and a failure no confirmed write. The data of
earlier rounds must stay, and no client may reach a replica. The exit code is 1 otherwise.
"""

import argparse
import random
import statistics
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain, cycle, islice, zip_longest
from typing import Any, NamedTuple

from tests.soak import soak_options
from tests.support import timeouts
from tests.support.cluster import cluster_access, images
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.proxied_examples import REDIS
from tests.support.cluster.redis_replicas import KEEPER_PASSWORD, REPLICA_PORT, RedisReplicas, on_separate_nodes
from tests.support.cluster.route_history import Pod
from tests.support.redis_writers import Writer, connect
from tests.support.waiting import eventually


class RedisFault(NamedTuple):
    on_primary: int  # in how many of 100 rounds
    on_replica: int = 0
    is_graceful: bool = False
    kills: str = ""  # the name of a container


FAULTS = {
    "transfer": RedisFault(16, is_graceful=True),
    "deletion": RedisFault(6, 2, is_graceful=True),
    "rollout": RedisFault(2, is_graceful=True),
    "forced-deletion": RedisFault(5, 1),
    "all-deleted": RedisFault(2, is_graceful=True),
    "redis-killed": RedisFault(8, 2, kills="redis"),
    "redis-emptied": RedisFault(7, 2, kills="redis"),
    "redis-killed-with-lag": RedisFault(8, kills="redis"),
    "redis-frozen": RedisFault(5, 1),
    "agent-killed": RedisFault(8, 2, kills="agent"),
    "keeper-killed": RedisFault(5, 2, kills="keeper"),
    "pod-frozen": RedisFault(6, 2),
    "node-lost": RedisFault(6, 2),
}
_REPLICA = "replica-"
_ROUNDS = {
    **{name: fault.on_primary for name, fault in FAULTS.items()},
    **{_REPLICA + name: fault.on_replica for name, fault in FAULTS.items() if fault.on_replica},
}
_REPLICA_AWAY_S = 6.0
"""Longer than the timeouts of the agents and the keeper."""
_WRITE_EVERY_S = 0.005


class RedisRound(NamedTuple):
    event: str
    pause_s: float
    plain: int
    plain_lost: int
    confirmed: int
    confirmed_lost: int
    violations: list[str]


class RedisSoak:
    def __init__(self, example: RedisReplicas, faults: Faults, chance: random.Random) -> None:
        self._example = example
        self._faults = faults
        self._chance = chance
        self._sizes: dict[str, int] = {}
        """The size of each earlier writer's set, by key."""

    def play(self, event: str) -> RedisRound:
        """Write through one event, and check the data afterwards."""
        name = event.removeprefix(_REPLICA)
        fault = FAULTS[name]
        victim, other = self._choose(fault, is_primary=name == event)
        with (
            Writer(self._example.client(), confirms=False, every_s=_WRITE_EVERY_S) as plain,
            Writer(self._example.client(), confirms=True, every_s=_WRITE_EVERY_S) as confirmed,
        ):
            writers = plain, confirmed
            _wait_for_writes(writers)
            with self._injected(name, victim, other, confirmed):
                if name != event and name.endswith(("frozen", "lost")):
                    time.sleep(_REPLICA_AWAY_S)
                _wait_for_writes(writers)
            self._example.settle()
            _wait_for_writes(writers)
        with self._example.client(timeouts.CONDITION_S) as client:
            lost = {writer: writer.lost(client) for writer in writers}
            sizes = {key: client.scard(key) for key in (*self._sizes, plain.key, confirmed.key)}
        violations = [f"a client got {error}" for error in {*plain.refusals, *confirmed.refusals}]
        if shrunk := [key for key, size in self._sizes.items() if sizes[key] < size]:
            violations.append(f"{len(shrunk)} sets of earlier rounds have lost members")
        self._sizes = sizes
        for writer in writers if fault.is_graceful else [confirmed]:
            if missing := lost[writer]:
                kind = "confirmed" if writer is confirmed else "plain"
                violations.append(f"{len(missing)} {kind} writes are lost, from {min(missing)} to {max(missing)}")
        return RedisRound(
            event,
            pause_s=round(plain.longest_pause_s(), 2),
            plain=len(plain.acknowledged),
            plain_lost=len(lost[plain]),
            confirmed=len(confirmed.acknowledged),
            confirmed_lost=len(lost[confirmed]),
            violations=[f"{event} of {victim.name}: {each}" for each in violations],
        )

    def _choose(self, fault: RedisFault, *, is_primary: bool) -> tuple[Pod, Pod]:
        """Return the victim and a replica. No container is killed twice, because its restart would be delayed."""
        example = self._example
        order = self._chance.choice((1, -1))
        while True:
            primary, *replicas = example.settle()
            fresh, other = sorted(replicas[::order], key=lambda pod: example.restarts(pod, fault.kills))
            if is_primary and not example.restarts(primary, fault.kills):
                return primary, replicas[::order][0]
            if example.restarts(fresh, fault.kills):
                example.kubectl("delete", "pod", fresh.name, "--grace-period=1")
            elif is_primary:
                example.release.wait_transferred(fresh.name)
            else:
                return fresh, other

    @contextmanager
    def _injected(self, name: str, victim: Pod, other: Pod, confirmed: Writer) -> Iterator[None]:
        """Apply a fault to the victim. A lasting fault ends with the block."""
        example, faults = self._example, self._faults
        with ExitStack() as lasting:
            match name:
                case "transfer":
                    example.release.wait_transferred(other.name)
                case "deletion":
                    example.kubectl("delete", "pod", victim.name)
                case "rollout":
                    example.release.restart()
                case "forced-deletion":
                    processes = faults.processes(example.namespace, victim.name)
                    example.kubectl("delete", "pod", victim.name, "--force", "--grace-period=0")
                    what = "the deleted pod's processes to exit"
                    eventually(lambda: not any(each.exists() for each in processes), what, timeouts.RECOVERY_S)
                case "all-deleted":
                    example.kubectl("delete", "pod", *example.release.members)
                case "redis-emptied":
                    example.kubectl("exec", victim.name, "--container=redis", "--", "sh", "-c", "rm -rf /data/*")
                case "redis-killed-with-lag":
                    with connect(other.address or "", REPLICA_PORT, KEEPER_PASSWORD, 10, username="keeper") as replica:
                        replica.replicaof("127.0.0.1", 1)  # its keeper corrects this only in the next term
                    confirmed.wait_for_writes()
                case "redis-frozen":
                    lasting.enter_context(faults.stalled(example.namespace, [victim.name], "redis"))
                case "pod-frozen":
                    lasting.enter_context(faults.frozen(example.namespace, victim.name))
                case "node-lost":
                    lasting.enter_context(faults.lost_node(victim.node or ""))
                case _:
                    pass  # the fault only kills a container
            if container := FAULTS[name].kills:
                example.crash(faults, victim, container)
            yield


def _wait_for_writes(writers: Sequence[Writer]) -> None:
    for writer in writers:
        writer.wait_for_writes(within_s=timeouts.RECOVERY_S)


def _play_all(example: RedisReplicas, faults: Faults, options: argparse.Namespace) -> Iterator[RedisRound]:
    say = soak_options.progress(options)
    chance = random.Random(options.seed)
    # The events take turns, so that a short run also has each of them.
    turns = zip_longest(*([event] * _ROUNDS[event] for event in options.only or _ROUNDS))
    plan = list(islice(cycle(filter(None, chain(*turns))), options.events))
    chance.shuffle(plan)
    soak = RedisSoak(example, faults, chance)
    deadline = time.monotonic() + options.minutes * 60
    for number, event in enumerate(plan, 1):
        assert time.monotonic() < deadline, "the faults did not fit into the time. Fix: raise --minutes"
        say(f"{time.strftime('%X')} [{number}/{len(plan)}] {event}", end=": ")
        try:
            played = soak.play(event)
        except Exception:
            say("failed", example.logs(), sep="\n")
            raise
        say(f"pause of {played.pause_s:.2f} s")
        yield played
        if played.violations:
            say(*played.violations, example.logs(), sep="\n")


def _result(seed: int, rounds: Sequence[RedisRound]) -> dict[str, Any]:
    violations = [violation for each in rounds for violation in each.violations]
    return {"seed": seed, "violations": violations, "rounds": [each._asdict() for each in rounds]}


def table(result: Mapping[str, Any]) -> str:
    lines = [f"{'event':24}{'rounds':>7}{'median pause':>14}{'longest':>10}{'plain lost':>18}{'confirmed lost':>18}"]
    for event in (*_ROUNDS, "total"):
        if rounds := [each for each in result["rounds"] if event in (each["event"], "total")]:
            pauses = [each["pause_s"] for each in rounds]
            losses = "".join(
                f"{sum(each[f'{kind}_lost'] for each in rounds)} of {sum(each[kind] for each in rounds)}".rjust(18)
                for kind in ("plain", "confirmed")
            )
            lines.append(f"{event:24}{len(rounds):7}{statistics.median(pauses):12.2f} s{max(pauses):8.2f} s{losses}")
    return "\n".join([*lines, *result["violations"], f"seed {result['seed']}: {len(result['violations'])} violations"])


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the soak, and return the exit code."""
    parser = argparse.ArgumentParser(prog="soak-redis", description=__doc__.partition("\n\n")[2])
    parser.add_argument("--events", type=int, default=100, metavar="N", help="number of faults to inject [100]")
    options = soak_options.parse(parser, arguments, _ROUNDS, minutes=40.0)
    if options.events < 1:
        parser.error("--events must be at least 1")
    faults = soak_options.begin(parser.prog)
    rounds: list[RedisRound] = []
    with (
        cluster_access.open_access() as access,
        on_separate_nodes(access, images.current(), images.derived(REDIS)) as example,
        soak_options.reporting(options, lambda: _result(options.seed, rounds), table),
    ):
        rounds.extend(_play_all(example, faults, options))
    return 1 if any(each.violations for each in rounds) else 0


if __name__ == "__main__":
    sys.exit(main())
