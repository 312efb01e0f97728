"""The example's promise, in terms of the servers' data and of what the clients were told."""

from collections.abc import Collection, Mapping

from tests.support.redis_model.server import Mark, ModelRedis, Snapshot


class BrokenPromise(AssertionError):
    pass


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise BrokenPromise(otherwise)


class Promise:
    def __init__(self) -> None:
        self.owed: set[int] = set()  # keys that the latest primary must have
        self.written_under: dict[int, Mark] = {}
        self.latest_term = 0  # in which a server was open

    def check(self, name: str, server: ModelRedis) -> None:
        if server.is_open:
            require(server.replica_of is None, f"{name} is an open replica")
            if server.mark.term >= self.latest_term:
                self.latest_term = server.mark.term
                if lost := self.owed - server.keys:
                    raise BrokenPromise(f"the primary {name} lacks the keys {sorted(lost)}")

    def forgive(self, data: Mapping[str, Snapshot], failed: Collection[str]) -> None:
        """Give up the keys that several failures at once may cost. For all other keys, the keepers must wait.

        A key may be lost if no member has it. It may also be lost if only restarted members have it, and its primary
        has returned with what it had synced in that term. An empty primary therefore excuses nothing.
        """
        for key in list(self.owed):
            holders = [name for name in data if key in data[name].keys]
            mark = self.written_under.get(key)
            was_not_synced = mark and mark.author not in holders and data[mark.author].mark == mark
            if not holders or (was_not_synced and all(name in failed for name in holders)):
                self.owed.remove(key)
