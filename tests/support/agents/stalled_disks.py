"""Makes the syncs of local agents slow, hang or fail, with a preloaded library. Tests need `C_COMPILER.mark`."""

from collections.abc import Iterable
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import LocalAgent
from tests.support import processes

_HANG_S = 3600


class StalledDisks:
    def __init__(self, folder: Path, agents: Iterable[LocalAgent]) -> None:
        """Build the library in `folder`, and add it to the agents' commands. They must not have started yet."""
        self._folder = folder
        library = folder / "stalled_disks.so"
        processes.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        for agent in agents:
            agent.command_prefix[:0] = ["env", f"LD_PRELOAD={library}", f"SYNC_DELAY_FILE={self._file(agent)}"]

    def hang(self, *agents: LocalAgent) -> None:
        self.slow_down(_HANG_S, *agents)

    def slow_down(self, sync_s: float, *agents: LocalAgent) -> None:
        for agent in agents:
            self._file(agent).write_text(str(round(sync_s * 1000)))

    def fail(self, errno: int, agent: LocalAgent) -> None:
        self._file(agent).write_text(str(-errno))

    def repair(self, *agents: LocalAgent) -> None:
        for agent in agents:
            self._file(agent).unlink()

    def _file(self, agent: LocalAgent) -> Path:
        return self._folder / f"{agent.name}.sync-delay"
