"""One random scenario for each part of the promise."""

from collections.abc import Callable
from types import ModuleType

from tests.support.redis_model.pods import Pod, World
from tests.support.redis_model.promise import BrokenPromise, require
from tests.support.redis_model.server import Snapshot

Scenario = Callable[[World], None]


def play(rules: ModuleType, scenario: Scenario, size: int, seed: int) -> None:
    """Install the example and run the scenario. Raises `BrokenPromise` with the history."""
    world = World(rules, size, seed)
    if world.chance(0.3):
        imported = frozenset({next(world.new_keys)})
        _any_pod(world).disk = Snapshot(imported)
        world.promise.owed |= imported
    try:
        _recover(world)
        scenario(world)
        _recover(world)
    except BrokenPromise as error:
        error.add_note("\n".join([f"{scenario.__name__} with {size} members and seed {seed}:", *world.history]))
        raise


def graceful(world: World) -> None:
    """Transfer the leadership, also in quick succession, and delete pods as a rollout does."""
    world.is_graceful = True
    for _ in range(8):
        _delay(world)
        pod = _any_pod(world)
        if world.chance(0.7):
            world.elect(pod, is_transfer=True)
            continue
        if world.leader is pod and len(world.pods) > 1:
            world.elect(world.random.choice([each for each in world.pods.values() if each != pod]), is_transfer=True)
        require(_settle(world, lambda: _serves(world)), "the handover does not finish")  # during the preStop hook
        pod.save()
        pod.kill()
        _delay(world)
        _recover(world)


def single_failures(world: World) -> None:
    """Let one Redis at a time forget data, amid any number of other disturbances."""
    for _ in range(25):
        _disturb(world)
        if world.chance(0.25):
            _crash(world, world.pods[min(world.failed)] if world.failed else _victim(world))
    victim = world.pods[min(world.failed)] if world.failed else _victim(world)
    survivors = [pod for pod in world.pods.values() if pod is not victim]
    for pod in survivors:
        pod.start()
    victim.start()
    if len(survivors) == 1:
        _recover(world)  # an interrupted promotion would be a second failure, with nobody left to hand over to
    if survivors:
        world.random.choice([victim.kill_redis, victim.kill] if len(survivors) > 1 else [victim.kill_redis])()
        if world.chance(0.3):  # the keeper hangs with an outdated report
            victim.keeper = None
            victim.report = world.rules.Report(victim.name, server=victim.report.server)
        require(_settle(world, lambda: _all_work(world, survivors)), "the service does not resume without one pod")


def interrupted_failovers(world: World) -> None:
    """Interrupt a failover while replicas lag. No further election comes to the rescue."""
    for _ in range(3):
        _lag(world)
        victim = _any_pod(world)
        if world.leader and world.chance(0.5):
            world.cut_off = {world.leader.name}
        world.elect(_any_pod(world))
        for _ in range(10):
            _run_until_event(world, 8)
            pod = _any_pod(world)
            if world.chance(0.3):
                world.stalled ^= {world.random.choice([pod.execute, pod.ask, pod.copy])}
            if pod.socket and world.chance(0.5):
                pod.kill_keeper()
                pod.start()
            if world.chance(0.15):
                _crash(world, victim)
        _recover(world)


def slow_recoveries(world: World) -> None:
    """Cut off the primary while a restarted server, which may have confirmed its writes, is still catching up."""
    for _ in range(3):
        primary, victim = world.leader, _any_pod(world)
        assert primary
        _lag(world)
        if world.chance(0.3):  # the victim detaches before it crashes, but its report is read afterwards
            world.cut_off = {primary.name}
            world.stalled |= {pod.ask for pod in world.pods.values()}
            world.elect(next((pod for pod in world.pods.values() if pod not in (primary, victim)), victim))
            world.run(15)
            world.stalled = {victim.execute}
            victim.kill_redis()
            victim.start()
            world.run(20)
        _crash(world, victim)
        victim.start()
        world.stalled.add(victim.copy)
        if world.chance(0.5):
            world.elect(victim)
        world.run(20)
        world.cut_off = {primary.name}
        world.elect(_any_pod(world))
        world.run(20)
        _recover(world)


def overtaken_leaders(world: World) -> None:
    """Freeze a leader's keeper during its promotion, and let it continue when a later primary crashes."""
    for _ in range(3):
        first, frozen = _victim(world), _any_pod(world)
        world.stalled = {frozen.copy}
        world.run(5)
        world.stalled.clear()
        world.elect(frozen)
        for _ in range(world.random.randint(1, 5)):
            _run_until_event(world, 20)
        if frozen.socket and world.chance(0.5):
            frozen.kill_keeper()
            frozen.start()
            _run_until_event(world, 20)
        else:
            world.run(world.random.randrange(6))
        world.stalled = {frozen.learn, frozen.ask, world.random.choice([frozen.keep, frozen.execute])}
        world.elect(first)
        world.run(25)
        world.stalled |= {pod.copy for pod in world.pods.values() if pod is not frozen}
        world.run(5)
        _crash(world, first)
        world.stalled -= {frozen.keep, frozen.execute}
        world.run(5)
        _recover(world)


def all_restart(world: World) -> None:
    """Cut the power of all pods, and disturb their return."""
    for _ in range(2):
        world.elect(_any_pod(world))
        require(_settle(world, lambda: _serves(world)), "the service does not resume")
        primary = world.leader
        assert primary
        _delay(world)
        primary.save()
        _delay(world)
        world.promise.owed = set(primary.disk.keys)
        for pod in world.pods.values():
            pod.kill()
        for _ in range(8):
            _disturb(world)
        _recover(world)


def many_failures(world: World) -> None:
    """Crash any pods. The keepers may then wait, but only until a person chooses."""
    world.run(10)
    _lag(world)
    for _ in range(world.random.choice([2, 5, 20])):
        while world.chance(0.45):
            _crash(world, _victim(world))
            world.promise.forgive({name: pod.data() for name, pod in world.pods.items()}, world.failed)
        _disturb(world)
    pods = list(world.pods.values())
    if len(pods) > 2 and world.chance(0.3):
        pods.pop().kill()
        world.promise.forgive({name: pod.data() for name, pod in world.pods.items()}, world.failed)
    for pod in pods:
        pod.start()
    if not _settle(world, lambda: _all_work(world, pods)):
        chosen = world.random.choice(pods)
        chosen.log("is chosen")
        chosen.is_chosen = True
        world.promise.owed = set(chosen.data().keys)
        require(_settle(world, lambda: _all_work(world, pods)), "the override has no effect")


def _any_pod(world: World) -> Pod:
    return world.random.choice(list(world.pods.values()))


def _victim(world: World) -> Pod:
    return world.leader if world.leader and world.chance(0.4) else _any_pod(world)


def _crash(world: World, pod: Pod) -> None:
    world.random.choice([pod.kill, pod.kill_redis])()
    if len(world.pods) == 1:
        world.promise.owed |= pod.disk.keys
    elif world.chance(0.3):
        pod.disk = Snapshot()
    if world.chance(0.6):
        pod.start()


def _lag(world: World) -> None:
    world.stalled |= {pod.copy for pod in world.pods.values() if world.chance(0.5)}
    world.run(10)


def _delay(world: World) -> None:
    """Run for a while with some activities stalled. A stall often outlasts several calls."""
    for pod in world.pods.values():
        for activity in pod.activities:
            if activity in world.stalled:
                if world.chance(0.3):
                    world.stalled.remove(activity)
            elif world.chance(0.2 if activity == pod.copy else 0.03):
                world.stalled.add(activity)
    if world.chance(0.5):
        world.run(world.random.choice([3, 8, 20]))
    else:
        for _ in range(world.random.randint(1, 4)):
            _run_until_event(world, 5)


def _run_until_event(world: World, most_rounds: int) -> None:
    """Stop when a keeper starts a command, so that the next fault hits the middle of a failover."""
    events = len(world.history)
    for _ in range(most_rounds):
        if len(world.history) == events:
            world.run()


def _disturb(world: World) -> None:
    """Inject a fault that destroys no data, or repair one."""
    pod = _any_pod(world)
    if not world.leader or world.chance(0.25):
        world.elect(pod, is_transfer=world.chance(0.3))
    elif world.chance(0.5 if world.cut_off else 0.1):
        world.cut_off = set() if world.cut_off else {pod.name, _victim(world).name}
        world.history.append(f"cut off: {sorted(world.cut_off)}")
    elif pod.redis and world.chance(0.2):
        pod.redis.disconnect()
        if pod.redis.backlog:
            pod.redis.backlog.clear()
    for pod in world.pods.values():
        if world.chance(0.3 if pod.socket else 0.02):
            pod.kill_keeper()
        if world.chance(0.6):
            pod.start()
    _delay(world)


def _serves(world: World) -> bool:
    redis = world.leader and world.leader.redis
    return bool(redis and redis.is_open and not redis.is_paused and redis.mark.term == world.views[-1].term)


def _all_work(world: World, pods: list[Pod]) -> bool:
    """Return whether the leader serves, and these pods are Ready and have exactly its data."""
    if not (world.leader and _serves(world)):
        return False
    data = world.leader.data()
    return all(pod.is_working and pod.name not in world.failed and pod.data() == data for pod in pods)


def _settle(world: World, is_done: Callable[[], bool]) -> bool:
    """End all stalls and partitions, and return whether the condition comes true."""
    world.history.append("the disturbances end")
    world.stalled.clear()
    world.cut_off.clear()
    for _ in range(400):
        if not (world.leader and world.leader.keeper):  # an agent hands over if its pod is not Ready
            world.elect(_any_pod(world))
        world.run()
        if is_done():
            return True
    return False


def _recover(world: World) -> None:
    pods = list(world.pods.values())
    for pod in pods:
        pod.start()
    require(_settle(world, lambda: _all_work(world, pods)), "the pods do not all recover")
    require(all(world.promise.owed <= pod.data().keys for pod in pods), "keys are missing after the recovery")
