"""The interface of the fault-injecting cluster in `tests/cluster`, for the tests, the soaks and the benchmarks.

Tests that need it are skipped on other clusters. All faults but those of single pods disturb the whole cluster.
"""

import os
import shlex
import signal
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path

from tests.cluster import cgroups, containers, faults, firewall, images, layout, lifecycle, network, nodes
from tests.cluster.components import send
from tests.cluster.containers import Container
from tests.cluster.layout import NODES
from tests.cluster.shell import Failure, lock
from tests.support import timeouts
from tests.support.cluster.cluster_access import CommandFailed, run
from tests.support.cluster.second_instance import second_instance
from tests.support.waiting import eventually

_ESTABLISHED = "01"


class Faults:
    """Each context manager undoes its fault at the end."""

    command = shlex.join(layout.COMMAND)
    """The cluster's command line, for shell scripts."""

    def __init__(self) -> None:
        self.has_disturbed_cluster = False
        """Set by each fault after which Kubernetes itself needs time to recover. See `recovery.py`."""

    def killer(
        self, namespace: str, pods: Iterable[str], container: str = "", process: int = 1, by: int = signal.SIGKILL
    ) -> Callable[[], None]:
        """Function that sends SIGKILL to the first processes of these pods at the same time. The kubelet restarts them
        in the same pods.

        `container`: only in this one. `process`: another id, as the container's own processes see it. `by`: another
        signal. The processes are looked up now, because that would add to the measured times.
        """
        found = [each for pod in pods for each in _containers(namespace, pod) if container in ("", each.name)]
        processes = [pid for each in found for pid in cgroups.pids(each.cgroup) if _inner_id(pid) == process]
        if not processes:
            raise CommandFailed(f"no process {process} in {container or 'any container'} of {', '.join(pods)}")
        return lambda: send(processes, by)

    def kill(self, namespace: str, pods: Iterable[str]) -> None:
        """Kill the containers of these pods, and wait until all their processes have ended."""
        pods = list(pods)
        groups = [each.cgroup for pod in pods for each in _containers(namespace, pod)]
        doomed = {(group, pid) for group in groups for pid in cgroups.pids(group)}
        self.killer(namespace, pods)()
        eventually(
            lambda: not any(pid in cgroups.pids(group) for group, pid in doomed),
            f"the processes of {', '.join(pods)} to end",
            every_s=0.005,
        )

    def processes(self, namespace: str, pod: str) -> list[Path]:
        """Return the folders in /proc of a pod's processes."""
        return [Path(f"/proc/{pid}") for each in _containers(namespace, pod) for pid in cgroups.pids(each.cgroup)]

    def has_processes(self, namespace: str, pod: str) -> bool:
        """Return whether a container of this pod is running now, whatever the API shows."""
        try:
            return bool(self.processes(namespace, pod))
        except CommandFailed:
            return False

    def clients(self, namespace: str, pod: str, port: int) -> set[str]:
        """Return the addresses that have an open TCP connection to a pod's port."""
        tables = self.processes(namespace, pod)[0] / "net"
        return connected_to(port, *((tables / table).read_text() for table in ("tcp", "tcp6")))

    def freeze_module(self, namespace: str, pod: str, module: str) -> None:
        """SIGSTOP, until the container ends, to the processes of a pod that run this module of Python."""
        for process in self.processes(namespace, pod):
            with suppress(OSError):
                if module in (process / "cmdline").read_text().split("\0"):
                    os.kill(int(process.name), signal.SIGSTOP)

    def second_instance(self, namespace: str, pod: str, container: str = "main") -> AbstractContextManager[Path]:
        """Another instance of a running container beside it. Yields the file with its output."""
        found = [each for each in _containers(namespace, pod) if each.name == container]
        if not found:
            raise CommandFailed(f"no container {container} runs in {pod}")
        return second_instance(found[0].bundle)

    def sockets_on_nodes(self, port: int) -> list[socket.socket]:
        """UDP sockets in the networks of all nodes, at this port of their addresses."""
        return [network.udp_socket(node, port) for node in NODES.values()]

    def forgetting_unanswered_connections(self) -> AbstractContextManager[None]:
        return network.forgetting_unanswered_connections()

    def assign_next(self, node: str, address: str) -> None:
        """Give a free address to the next pod on this node."""
        network.assign_next(NODES[node], address)

    def source_addresses(self, count: int) -> AbstractContextManager[list[str]]:
        """Add addresses to this machine, so that pods see as many different clients."""
        return network.source_addresses(count)

    @contextmanager
    def frozen(self, namespace: str, pod: str) -> Iterator[None]:
        """SIGSTOP to all processes of a pod. A liveness probe may kill it meanwhile."""
        try:
            self._fault("pod", f"{namespace}/{pod}", "freeze")
            yield
        finally:
            with suppress(CommandFailed):  # the pod is gone, and its processes with it
                self._fault("pod", f"{namespace}/{pod}", "thaw")

    @contextmanager
    def stalled(self, namespace: str, pods: Sequence[str], container: str) -> Iterator[None]:
        """Freeze the first process of one container in each of these pods, all at the same time."""
        resume = self.killer(namespace, pods, container, by=signal.SIGCONT)
        try:
            self.killer(namespace, pods, container, by=signal.SIGSTOP)()
            yield
        finally:
            resume()

    @contextmanager
    def partitioned(self, *pairs: tuple[str, str], one_way: bool = False) -> Iterator[None]:
        """Drop packets between the two of each pair: NAMESPACE/POD, the name of a node, `api` or `dns`."""
        self.has_disturbed_cluster |= any("/" not in first and "/" not in second for first, second in pairs)
        with ExitStack() as undo:
            for pair in pairs:
                words = "partition", *pair, *(["--one-way"] if one_way else [])
                undo.callback(self._fault, *words, "--undo")
                self._fault(*words)
            yield

    def policy(self, sources: Iterable[str], *ports: int) -> AbstractContextManager[Callable[[], int]]:
        """Drop what these pods, NAMESPACE/POD, send to TCP ports of all others, as a NetworkPolicy does. Yields a
        function that returns the number of dropped packets."""
        return firewall.blocked_ports([firewall.from_pod(each) for each in sources], ports)

    @contextmanager
    def enforced_policies(self) -> Iterator[None]:
        """Enforce NetworkPolicies on every node. If they were already enforced, they stay so at the end."""
        if "policies enforced" in faults.active():
            yield
            return
        try:
            self._fault("policies", "on")
            yield
        finally:
            self._fault("policies", "off")

    def silent_kubelet(self, node: str) -> AbstractContextManager[object]:
        """It does not reach the API, and goes on restarting containers, which do."""
        return firewall.blocked_ports([firewall.from_kubelet(NODES[node])], [layout.API_PORT])

    @contextmanager
    def frozen_kubelet(self, node: str) -> Iterator[None]:
        """SIGSTOP: containers run on, and none is started, stopped or reported."""
        kubelet = nodes.part(NODES[node], "kubelet")
        try:
            kubelet.signal(signal.SIGSTOP)
            yield
        finally:
            kubelet.signal(signal.SIGCONT)

    def isolated_node(self, node: str) -> AbstractContextManager[None]:
        """No packet in or out of a node."""
        return self._undone(("node", node, "isolate"), ("node", node, "heal"))

    @contextmanager
    def lost_node(self, node: str) -> Iterator[float]:
        """Isolate a node, and yield the monotonic time just before that.

        Unlike `isolated_node`, this does not start the cluster's command, which would add 0.2 s to a measured time.
        """
        try:
            with lock("faults"):
                start = time.monotonic()
                faults.node(node, "isolate")
            yield start
        finally:
            self._fault("node", node, "heal")

    def crashed_node(self, node: str) -> AbstractContextManager[None]:
        """Power loss. The node starts again at the end, with its disk."""
        return self._undone(("node", node, "crash"), ("node", node, "restart"))

    def control_plane(self, component: str, action: str) -> AbstractContextManager[None]:
        """`stop` or `freeze` the `apiserver`, `dns` or another component."""
        return self._undone((component, action), (component, {"stop": "start", "freeze": "thaw"}[action]))

    def surviving_controller_manager(self) -> AbstractContextManager[None]:
        """Run the controller manager with `--leader-elect=false`, so that an outage of the API does not restart it."""
        return self._undone(("leader-election", "off"), ("leader-election", "on"))

    def slow_api_server(self, milliseconds: int) -> AbstractContextManager[None]:
        """Every request takes up to so much longer."""
        return self._undone(("slow-apiserver", str(milliseconds)), ("slow-apiserver", "off"))

    def proxy_sync(self, seconds: int) -> AbstractContextManager[None]:
        """Restart every kube-proxy with this `minSyncPeriod`."""
        return self._undone(("proxy-sync", str(seconds)), ("proxy-sync", "off"))

    def heal(self) -> None:
        """Undo every fault on the cluster, also those of others."""
        self._fault("heal")

    def build(self, folder: Path, tag: str, *options: str | Path) -> str:
        """Build an image and load it in every node. Returns its name."""
        words = "build", folder, "--tag", tag, "--quiet", *options
        return run(*layout.COMMAND, *words, timeout_s=timeouts.IMAGE_BUILD_S).strip()

    @property
    def buildah(self) -> list[str]:
        """The start of a command of buildah that shares base images and cached layers with `build`."""
        return images.buildah_command()

    @property
    def build_options(self) -> list[str]:
        """Options with which `buildah build` works where only package registries can be reached."""
        return images.build_options()

    def registry(self) -> str:
        """Address of a registry without TLS, from which nodes pull every image that they lack."""
        return run(*layout.COMMAND, "registry").strip()

    def push(self, image: str, name: str) -> None:
        """Push an image that `build` made into this registry, as OWNER/NAME:TAG."""
        run(*layout.COMMAND, "push", image, name)

    @contextmanager
    def _undone(self, fault: tuple[str, ...], opposite: tuple[str, ...]) -> Iterator[None]:
        self.has_disturbed_cluster = True
        try:
            self._fault(*fault)
            yield
        finally:
            self._fault(*opposite)

    def _fault(self, *words: str) -> None:
        run(*layout.COMMAND, "fault", *words)


def _containers(namespace: str, pod: str) -> list[Container]:
    """Raises `CommandFailed` if the pod is not running."""
    try:
        return containers.of_pod(f"{namespace}/{pod}")
    except Failure as error:
        raise CommandFailed(str(error)) from None


def _inner_id(process: int) -> int | None:
    """Id of a process as those in its own container see it."""
    with suppress(OSError):  # it has ended
        for line in Path(f"/proc/{process}/status").read_text().splitlines():
            if line.startswith("NSpid:"):
                return int(line.split()[-1])
    return None


def connected_to(port: int, *tables: str) -> set[str]:
    """Return the remote IPv4 addresses of the connections to `port` in tables such as /proc/net/tcp."""
    rows = [line.split()[1:4] for table in tables for line in table.splitlines()[1:]]
    return {
        socket.inet_ntoa(bytes.fromhex(remote.partition(":")[0][-8:])[::-1])
        for local, remote, state in rows
        if state == _ESTABLISHED and int(local.partition(":")[2], 16) == port
    }


def find() -> Faults | str:
    """Return the faults of the cluster in KUBECONFIG, or the reason why there are none."""
    if not lifecycle.is_running():
        return "this needs the fault-injecting cluster, which `make cluster-up` starts"
    if Path(os.environ["KUBECONFIG"]).resolve() != layout.KUBECONFIG:
        return 'this needs the fault-injecting cluster in KUBECONFIG: eval "$(python3 -m tests.cluster env)"'
    return Faults()
