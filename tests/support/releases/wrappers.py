"""Processes of the released or the current `raftq run`, and the journal of the program that they run."""

import os
import sys
from pathlib import Path

from raftq_k8s.cli.demo import local_cluster
from raftq_k8s.util.processes import die_with_parent
from tests.support import processes
from tests.support.agents.run_cluster import SINGLETON, Execution, Journal
from tests.support.releases.released_main import environment_of
from tests.support.waiting import until


class Wrappers:
    """Those of one main. With the same folder as others they have the same program and journal."""

    def __init__(self, main: str | None, folder: Path, *options: str) -> None:
        self.journal = Journal(folder / "journal")
        program = folder / "singleton.py"
        program.write_text(SINGLETON)
        self._options = options
        self._program = (sys.executable, str(program), str(self.journal.path), "plain")
        self._main = main
        self._folder = folder
        self._started: list[processes.Popen] = []

    def start(self, agent: local_cluster.LocalAgent) -> processes.Popen:
        """Start one that asks this agent first."""
        server = f"http://{local_cluster.HOST}:{agent.http_port}"
        command = (sys.executable, "-m", "raftq_k8s.cli.main", "run", *self._options, "--server", server)
        given = environment_of(self._main).items()
        with self.log.open("ab") as log:
            process = local_cluster.start_process(
                [*command, "--", *self._program],
                stdout=log,
                stderr=log,
                env={key: value for key, value in given if not key.startswith(("RAFTQ_", "KUBERNETES_"))},
                preexec_fn=die_with_parent(os.getpid()),
            )
        self._started.append(process)
        return process

    @property
    def log(self) -> Path:
        return self._folder / f"wrappers-{self._main}.log"

    def end(self) -> None:
        for process in self._started:
            process.kill()
            process.wait()

    async def execution(self, number: int) -> Execution:
        """The program's process with this number, from 0, once it runs. The first one may wait for a lease."""
        limit_s = 25.0 if number else 90.0
        try:
            what = f"start {number} of the program"
            await until(lambda: len(self.journal.executions()) > number, what, limit_s, every_s=0.05)
        except AssertionError as error:
            error.add_note(self.complaints())
            raise
        return self.journal.executions()[number]

    def complaints(self) -> str:
        return self.log.read_text() if self.log.exists() else ""
