"""Applications on the event bus, each with one node in a process of its own, on today's package or a released main."""

import json
import sys
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from raftq_k8s.cli.demo import local_cluster
from tests.support import processes
from tests.support.releases.released_main import environment_of
from tests.support.waiting import eventually

WITHIN_S = 60


class EventBusApplications:
    """Each node has the name of its port."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: dict[str, processes.Popen] = {}

    def start(self, main: str | None = None, port: str = "0") -> str:
        """Start the application on a released main, or on today's package, and return the name of its node."""
        command = [sys.executable, str(Path(__file__).parent / "event_bus_node.py"), str(self.folder), port]
        log = self.folder / f"{len(list(self.folder.glob('*.log')))}-{main}.log"
        printed = log.with_suffix(".out")
        with log.open("wb") as errors, printed.open("wb") as output:
            process = local_cluster.start_process(command, stdout=output, stderr=errors, env=environment_of(main))
        eventually(lambda: printed.read_text().endswith("\n") or process.poll() is not None, "the name of the node")
        assert process.poll() is None, log.read_text()
        name = printed.read_text().strip()
        self.processes[name] = process
        return name

    def bootstrap(self, first: str) -> None:
        for name in self.processes:
            self.create(name, bootstrap=name == first)
        for name in self.processes:
            self.post(name, "event/serviceStarted", {"node": {"id": name, "time": 1}})

    def create(self, name: str, *, bootstrap: bool = False) -> None:
        self.post(name, "create", {"bootstrap": bootstrap})
        for other in self.processes.keys() - {name}:
            self.post(name, "event/ackNode", {"id": other, "time": 1})

    def upgrade(self, name: str) -> None:
        """Kill the application, and start it again on today's package."""
        process = self.processes.pop(name)
        process.kill()
        process.wait()
        self.start(port=name)
        self.create(name)
        self.post(name, "event/serviceStarted", {"node": {"id": name, "time": 1}})

    def post(self, name: str, path: str, body: object) -> Any:
        request = Request(f"http://127.0.0.1:{name}/{path}", json.dumps(body).encode())
        with urlopen(request, timeout=WITHIN_S) as response:
            text = response.read()
        return json.loads(text) if text else None

    def statuses(self) -> dict[str, dict[str, Any]]:
        found = {}
        for name in self.processes:
            with urlopen(f"http://127.0.0.1:{name}/", timeout=WITHIN_S) as response:
                found[name] = json.load(response)
        return found

    def leader(self) -> str:
        """The leader that all nodes follow."""

        def agreed() -> str | None:
            statuses = self.statuses()
            leaders = {status["leader"] for status in statuses.values()}
            leader = leaders.pop()
            return leader if not leaders and leader is not None and statuses[leader]["established"] else None

        return eventually(agreed, "a leader that all nodes follow", every_s=0.1)

    def lead(self, name: str) -> None:
        """Transfer the leadership to this node if another one has it."""

        def leads() -> bool:
            return (leader := self.leader()) == name or self.post(leader, "transfer", name) == name == self.leader()

        eventually(leads, f"{name} to lead")

    def logs(self) -> str:
        return "\n".join(f"{log.name}:\n{log.read_text()[-3000:]}" for log in sorted(self.folder.glob("*.log")))

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
