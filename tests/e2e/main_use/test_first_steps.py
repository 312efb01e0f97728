"""The commands of the README, the quick start and the guides to an application, in a copy of the repository.

The image is really built, by buildah. kind is a stand-in that loads the image into the nodes of the test cluster.
Commands are changed only where they would collide with other users of this machine: namespace, registry and local port.
"""

import json
import os
import pty
import re
import secrets
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftq_k8s.release import VERSION, commit
from tests.support import processes, timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import CHART, Access, Image, helm, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.operator_kinds import SPECS, operator_kinds
from tests.support.cluster.proxied_examples import MOSQUITTO
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, Release, delete_namespace
from tests.support.committed_copy import committed_copy
from tests.support.documented_commands import APPLY, command_blocks, documented_file, values_blocks
from tests.support.free_ports import first_of_free_ports
from tests.support.waiting import eventually

GUIDE = "docs/route-to-leader.md"
CHANGES = "docs/change-your-application.md"
EXPOSE = "docs/expose.md"
INSTALL = "docs/install.md"
MONITORING = "docs/monitoring.md"
OPERATIONS = "docs/operations.md"
UPGRADE = "docs/upgrade.md"
APPLY_WITHOUT_WAITING = APPLY.replace(" --wait", "")
REGISTRY = "registry.example.org"
NOT_RUN = re.compile(r"^make test|^make demo$|^kind create")
"""What `.ci/new-user` runs, and what needs the real kind."""
COMMAND = re.compile(r"(?:'[^']*'|[^'\n])+")
"""A line of a script, which continues while a quotation is open."""
READY_LINES = {"port-forward": "Forwarding from", "ARGS=--ui": "http://"}
"""Commands that run until Ctrl-C, and what they print when they are ready."""
KIND = """#!/bin/sh
case "$1 $2" in
    "get kubeconfig") exec kubectl config view ;;
    "load image-archive") exec {cluster} load "$3" ;;
    "load docker-image") buildah push "$3" "docker-archive:$0.tar:$3" && exec {cluster} load "$0.tar" ;;
    *) exit 1 ;;
esac
"""


class Terminal:
    """A user's shell in a copy of the repository. The user confirms the deployment to a cluster that is not local."""

    def __init__(self, folder: Path, release: Release, faults: Faults, running: ExitStack) -> None:
        self.release, self.clone, self._running = release, committed_copy(folder / "clone"), running
        self._registry = f"{faults.registry()}/{release.namespace}"
        self._port = first_of_free_ports([0])
        self._assignments = ""
        self.values_file = self.clone / "values.yaml"
        # The copy borrows the packages of these tests, instead of installing them again.
        (self.clone / ".venv/bin").mkdir(parents=True)
        for program in ("python", "raftq"):
            script(self.clone / ".venv/bin" / program, f'#!/bin/sh\nexec {Path(sys.prefix, "bin", program)} "$@"\n')
        for stamp in ("created-by-python3", "demo.stamp", "cli.stamp"):
            (self.clone / ".venv" / stamp).touch()
        script(folder / "kind", KIND.format(cluster=faults.command))
        script(folder / "buildah", f'#!/bin/sh\nexec {shlex.join(faults.buildah)} "$@"\n')
        for other_builder in ("docker", "podman"):
            script(folder / other_builder, "#!/bin/sh\nexit 1\n")
        self._as_kind = folder / "kubeconfig"
        self._as_kind.write_text(kubectl("config", "view", "--raw"))
        context = kubectl("config", "current-context").strip()
        kubectl("--kubeconfig", self._as_kind, "config", "rename-context", context, "kind-kind")
        inherited = {key: value for key, value in os.environ.items() if not re.match("MAKE|ARGS$|PYTHON$|IMAGE$", key)}
        self._environment = inherited | {
            "PATH": f"{folder}:{os.environ['PATH']}",
            "NAMESPACE": release.namespace,
            # With the commit of the image under test, the build finds the layers of that image in the cache.
            "BUILD_ARGS": shlex.join([*faults.build_options, "--build-arg", f"COMMIT={commit() or ''}"]),
            "PLAIN_HTTP": "1",
        }

    def run(self, command: str) -> str:
        """Run a command of the documentation, and return its output. Shell variables stay set."""
        command = re.sub(r"namespace raftq\b", f"namespace {self.release.namespace}", command)
        command = command.replace(REGISTRY, self._registry).replace("localhost:7480", f"localhost:{self._port}")
        command = re.sub(r"(port-forward \S+) 7480", rf"\1 {self._port}:7480", command)
        environment = self._environment | ({} if "IMAGE=" in command else {"KUBECONFIG": str(self._as_kind)})
        if command.startswith("make image"):
            environment["ARGS"] = environment["BUILD_ARGS"]
        words = ["bash", "-e", "-o", "pipefail", "-c", self._assignments + command if "$" in command else command]
        options = {"cwd": self.clone, "env": environment, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        if ready := next((line for marker, line in READY_LINES.items() if marker in command), None):
            return self._start(processes.Popen(words, text=True, **options), ready)
        keyboard, stdin = pty.openpty()
        with os.fdopen(keyboard, "wb", buffering=0) as keys, os.fdopen(stdin, "rb") as terminal:
            keys.write(b"y\n" if "IMAGE=" in command else b"\n")
            done = processes.run(words, stdin=terminal, text=True, timeout=timeouts.IMAGE_BUILD_S, **options)
        print(f"$ {command}\n{done.stdout}")
        assert done.returncode == 0, command
        if re.match(r"\w+=", command):
            self._assignments += f"{command}\n"
        return str(done.stdout)

    def edit_values(self, lines: dict[str, Any], without: Iterable[str] = ()) -> None:
        """Put top-level keys into the values file in place of the same keys, and delete the keys in `without`."""
        values = yaml.safe_load(self.values_file.read_text()) | lines
        for key in without:
            del values[key]
        self.values_file.write_text(yaml.safe_dump(values))

    def become_namespace_administrator(self) -> None:
        """Create the namespace, and run later commands with IMAGE as a user who has only the role `admin` there."""
        kubectl("create", "namespace", self.release.namespace)
        self.release.kubectl("create", "rolebinding", "team", "--clusterrole=admin", "--user=team")
        config = json.loads(kubectl("config", "view", "--raw", "--minify", "--output", "json"))
        config["users"][0]["user"]["as"] = "team"
        path = self._as_kind.with_name("team-kubeconfig")
        path.write_text(json.dumps(config))
        self._environment["KUBECONFIG"] = str(path)

    def _start(self, process: processes.Popen, ready: str) -> str:
        self._running.enter_context(process)
        self._running.callback(os.killpg, process.pid, signal.SIGINT)
        output = ""
        while ready not in output and (line := process.stdout.readline()):
            output += line
        assert ready in output, output
        return output

    def press_ctrl_c(self) -> None:
        self._running.close()


def script(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture
def terminal(access: Access, faults: Faults, tmp_path: Path) -> Iterator[Terminal]:
    name = f"e2e-first-steps-{secrets.token_hex(3)}"  # `make deploy` creates it
    try:
        with Release(access, name) as release, ExitStack() as running:
            yield Terminal(tmp_path, release, faults, running)
            release.assert_never_two_leaders()
            release.watch.assert_no_extra_gaps()
    finally:
        delete_namespace(name)


def commands_of(page: str, without: str | None = None) -> list[str]:
    """Return the commands of a page, except those that match the pattern `without`."""
    text = "\n".join(block.commands for block in command_blocks() if block.page == page)
    commands = [each.strip() for each in COMMAND.findall(re.sub(r"\\\n *|  # .*", "", text))]
    return [each for each in commands if not NOT_RUN.search(each) and not (without and re.search(without, each))]


def command_of(page: str, part: str) -> str:
    """Return the only command of a page that contains `part`."""
    [command] = {each for each in commands_of(page) if part in each}
    return command


def follow(commands: list[str], terminal: Terminal) -> dict[str, str]:
    """Run the commands, and return the last output of each. Like a reader, wait for pods and routes in between."""
    release, outputs = terminal.release, {}
    for command in commands:
        before = release.wait_settled() if "delete pod --selector" in command else None
        if "print(urlopen" in command:
            wait_for_response_of_leader(command, terminal)
        outputs[command] = terminal.run(command)
        if before:
            release.wait_elected(before)
        if before or command.startswith("make deploy") or "--create-namespace" in command:
            release.wait_settled()
    return outputs


def wait_for_response_of_leader(request: str, terminal: Terminal) -> None:
    expected = f'"pod": "{terminal.release.wait_settled().name}", "role": "leader"'
    eventually(lambda: expected in terminal.run(f"{request} || true"), "the leader to respond", every_s=0.5)


def output_of(outputs: dict[str, str], part: str) -> str:
    [output] = [text for command, text in outputs.items() if part in command]
    return output


def roles(output: str) -> list[str]:
    """Return the last column of a table of pods, sorted."""
    return sorted(re.findall(r"^raftq-\d .* (\w+)$", output, re.MULTILINE))


SERVE_POD_NAME = "cd /tmp; cp /etc/hostname index.html; trap exit TERM; python -m http.server 8080 & wait"
READ_OTHER_SERVICES = """
from urllib.request import urlopen
for host in ("raftq-leader-direct:8080", "web"):
    print(urlopen(f"http://{host}", timeout=3).read().decode())
"""
ONE_LEADER = ["follower", "follower", "leader"]


def pod_ids(release: Release) -> set[str]:
    return set(release.kubectl("get", "pods", "--output", "jsonpath={.items[*].metadata.uid}").split())


def pod_spec(release: Release) -> Any:
    return release.get("StatefulSet", "raftq")["spec"]["template"]["spec"]


def web_server(image: str) -> dict[str, Any]:
    """Return the guide's values for a web server, with a program in the agents' image that serves its pod's name."""
    values = documented_file("values.yaml, for a web server")
    values["extraContainers"][0] |= {"image": image, "command": ["sh", "-c", SERVE_POD_NAME]}
    return values


def install(terminal: Terminal, image: Image, lines: dict[str, Any]) -> None:
    """Create the values file with the agents' image and these lines, and install it."""
    agents = {"repository": image.repository, "tag": image.tag, "digest": image.digest}
    values = {"image": {key: text for key, text in agents.items() if text}} | lines
    terminal.values_file.write_text(yaml.safe_dump(values))
    terminal.run(f"{APPLY} --create-namespace")


def test_commands_of_the_readme_work(terminal: Terminal) -> None:
    """The tests of the routing guide add an application to the values file, with images that need no download."""
    outputs = follow(commands_of("README.md"), terminal)
    assert {"make deploy", APPLY, "make demo ARGS=--ui"} <= outputs.keys()
    assert roles(outputs["make deploy"]) == ONE_LEADER
    assert roles(output_of(outputs, "get pods")) == ONE_LEADER
    revisions = terminal.release.kubectl("get", "controllerrevisions", "--output=name").split()
    assert len(revisions) == 1, "the values file must keep the image of `make deploy`"


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_commands_of_the_quick_start_work(terminal: Terminal) -> None:
    *steps, uninstall, delete, remove_file = commands_of("docs/quick-start.md")
    [monitoring] = [block.text for block in values_blocks() if block.page == MONITORING]
    with operator_kinds():
        outputs = follow(steps, terminal)
        values = terminal.values_file.read_text() + monitoring
        terminal.values_file.write_text(values)
        terminal.run(command_of(MONITORING, "helm upgrade"))
        labels = {terminal.release.get(kind, "raftq")["metadata"]["labels"].get("release") for kind in SPECS}
        terminal.press_ctrl_c()
        follow([uninstall, delete, remove_file], terminal)
    keys = re.findall(r"^(\w+):", values, re.MULTILINE)
    assert sorted(keys) == ["extraContainers", "extraVolumes", "image", "leaderPorts", "monitoring"]
    assert labels == {"kube-prometheus-stack"}
    assert "[y/N]" not in outputs["make deploy"]
    assert roles(outputs["make deploy"]) == ONE_LEADER
    assert roles(output_of(outputs, "get pods")) == ONE_LEADER
    assert '"role": "leader"' in output_of(outputs, "urlopen")
    assert {*re.findall(r"^raftq_\w+", output_of(outputs, "/metrics"), re.MULTILINE)} == {"raftq_term", "raftq_role"}
    assert terminal.release.namespace not in kubectl("get", "namespaces")


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_installation_by_hand_and_routing_guide_work_for_an_unchanged_program(terminal: Terminal) -> None:
    release = terminal.release
    build_and_load = [each for each in commands_of(INSTALL) if re.match("make image$|kind load", each)]
    terminal.values_file.write_text(yaml.safe_dump({"image": {"repository": "localhost/raftq", "tag": VERSION}}))
    follow([*build_and_load, command_of(INSTALL, "--create-namespace")], terminal)
    values = web_server(pod_spec(release)["containers"][0]["image"])
    terminal.edit_values(values)
    release.kubectl("apply", "--filename=-", feed=yaml.safe_dump(documented_file("web-service.yaml")))
    upgrade = commands_of(UPGRADE)
    delete_client = command_of(UPGRADE, "delete pod client")
    test_rollout = upgrade[upgrade.index(command_of(UPGRADE, "AGENT_IMAGE=")) : upgrade.index(delete_client)]
    create_ingress, delete_ingress = commands_of(EXPOSE, without="get service")
    follow([command_of(GUIDE, "helm upgrade"), *test_rollout, create_ingress], terminal)

    def routes_to_leader() -> bool:
        answers = release.kubectl("exec", "client", "--", "python3", "-c", READ_OTHER_SERVICES).split()
        return {release.kubectl("logs", "client").split()[-1], *answers} == {release.wait_settled().name}

    eventually(routes_to_leader, "all Services of the guide to reach the leader", every_s=0.5)
    terminal.edit_values({}, without=values)
    follow([APPLY, delete_client, delete_ingress], terminal)
    assert [each["name"] for each in pod_spec(release)["containers"]] == ["agent"]


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
@pytest.mark.needs_image.with_args(images.derived, MOSQUITTO)
def test_each_change_to_the_guides_mosquitto_takes_effect_with_the_same_command(
    terminal: Terminal, image: Image, extra_image: Image
) -> None:
    release = terminal.release
    with_password = command_of(GUIDE, "mosquitto_pub")
    show_service = command_of(EXPOSE, "get service")
    anonymous = with_password.partition(" -u ")[0]
    # The broker acknowledges no message, so only a refused will makes the client fail.
    large_message = f"{with_password} --will-topic status --will-payload {'x' * 2000}"

    def mosquitto(name: str) -> dict[str, Any]:
        values = documented_file(f"values.yaml, for {name}")
        values["extraContainers"][0]["image"] = extra_image.name
        return values

    def apply(lines: dict[str, Any], without: Iterable[str] = ()) -> None:
        terminal.edit_values(lines, without)
        terminal.run(APPLY)
        release.wait_settled()

    def succeeds(command: str) -> bool:
        return "published" in terminal.run(f"{command} && echo published || true")

    def wait_published(command: str) -> None:
        eventually(lambda: succeeds(command), "the broker to accept a message", every_s=0.5)

    install(terminal, image, {})
    apply(mosquitto("Mosquitto"))  # the README's, without a password
    wait_published(anonymous)

    protected = mosquitto("Mosquitto with a password")
    apply(protected)
    wait_published(with_password)
    assert "not authorised" in terminal.run(f"{anonymous} || true")
    assert succeeds(large_message)

    [configuration] = [each["data"] for each in protected["extraObjects"] if each["kind"] == "ConfigMap"]
    configuration["mosquitto.conf"] += "max_packet_size 1000\n"
    apply(protected)
    wait_published(with_password)
    assert not succeeds(large_message)

    before = pod_ids(release)
    exposed = documented_file("values.yaml, for a node port")
    node_port = exposed["leaderPorts"][0]["nodePort"]
    node = release.get("Pod", MEMBERS[1])["status"]["hostIP"]
    through_node = with_password.replace("-h raftq-leader", f"-h {node} -p {node_port}")
    apply(exposed)
    assert f" 1883:{node_port}/TCP " in terminal.run(show_service)
    wait_published(through_node)

    del exposed["leaderPorts"][0]["nodePort"]
    apply(exposed, without=["service"])
    assert " ClusterIP " in terminal.run(show_service)
    eventually(lambda: not succeeds(through_node), "the node port to close", every_s=0.5)
    assert succeeds(with_password)
    assert pod_ids(release) == before


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_guide_adds_a_volume_to_a_running_application(terminal: Terminal, image: Image) -> None:
    release, values = terminal.release, web_server(image.name)
    delete_statefulset = command_of(OPERATIONS, "delete statefulset")
    delete_first_pod = command_of(OPERATIONS, "delete pod")
    show_claims = command_of(OPERATIONS, "get pvc")
    install(terminal, image, values)
    release.wait_settled()

    values["extraContainers"][0]["volumeMounts"] = [{"name": "files", "mountPath": "/files"}]
    terminal.edit_values(values | documented_file("values.yaml, for a volume"))
    follow([delete_statefulset, APPLY_WITHOUT_WAITING], terminal)
    for member in MEMBERS:
        terminal.run(delete_first_pod.replace("raftq-0", member))
        release.wait_settled()
    release.wait_rolled_out()

    bound = re.findall(r"^files-(\S+) +Bound ", terminal.run(show_claims), re.MULTILINE)
    assert bound == list(MEMBERS)
    for member in MEMBERS:
        release.kubectl("exec", member, "--container", "web", "--", "touch", "/files/written")


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_guide_tries_a_change_in_one_pod_and_rolls_back_a_stuck_rollout(terminal: Terminal, image: Image) -> None:
    release, values = terminal.release, web_server(image.name)
    apply, _, _, history, roll_back, wait, save_values, transfer, *_ = commands_of(CHANGES)
    [container] = values["extraContainers"]

    def changed_pods() -> list[str]:
        return [member for member in MEMBERS if "env" in release.get("Pod", member)["spec"]["containers"][1]]

    def changed_pod_leads() -> bool:
        terminal.run(f"{transfer} || true")  # on a busy machine, one attempt may fail
        return release.wait_settled().name == "raftq-2"

    install(terminal, image, values)
    container["env"] = [{"name": "CHANGED", "value": "new"}]
    terminal.edit_values(values | documented_file("values.yaml, for a change in one pod"))
    follow([apply, wait], terminal)
    release.wait_settled()
    assert changed_pods() == ["raftq-2"]
    eventually(changed_pod_leads, "the transfer to the changed pod", timeouts.RECOVERY_S, every_s=0.5)

    terminal.edit_values({}, without=["updateStrategy"])
    follow([apply, wait], terminal)  # revision 3, to which the guide rolls back
    release.wait_settled()
    assert changed_pods() == list(MEMBERS)
    working_values = yaml.safe_load(terminal.values_file.read_text())
    working_pods = {release.get("Pod", member)["metadata"]["uid"] for member in MEMBERS[:2]}

    def last_pod_crashes() -> bool:
        path = 'jsonpath={.status.containerStatuses[?(@.name=="web")].restartCount}'
        return release.kubectl("get", "pod", "raftq-2", "--ignore-not-found", "--output", path) not in ("", "0")

    container["command"] = ["false"]
    terminal.edit_values(values)
    terminal.run(APPLY_WITHOUT_WAITING)
    eventually(last_pod_crashes, "the rollout to reach its first pod", timeouts.RECOVERY_S, every_s=0.5)
    follow([history, roll_back, wait, save_values], terminal)
    release.wait_settled()
    assert release.get("Pod", "raftq-2")["spec"]["containers"][1]["command"] != container["command"]
    assert working_pods < pod_ids(release)
    assert yaml.safe_load(terminal.values_file.read_text()) == working_values


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_deploying_again_repairs_a_failed_attempt_and_rolls_out_changed_code(terminal: Terminal) -> None:
    release, command = terminal.release, f"make deploy IMAGE={REGISTRY}/raftq"

    # An earlier attempt has left pods whose image cannot be pulled.
    missing = ("--set", "image.tag=missing", "--set", "podLabels.kept=yes")
    helm("install", "raftq", CHART, "--namespace", release.namespace, "--create-namespace", *missing)
    eventually(lambda: len(pod_ids(release)) == len(MEMBERS), "the pods of the failed attempt", every_s=0.5)

    output = terminal.run(command)
    assert "[y/N]" in output
    assert roles(output) == ONE_LEADER
    first = pod_ids(release)
    terminal.run(command)
    assert pod_ids(release) == first, "unchanged code must not restart the pods"

    with (terminal.clone / "src/raftq_k8s/release.py").open("a") as module:
        module.write('EDITED = "not committed"\n')
    assert roles(terminal.run(command)) == ONE_LEADER
    for member in MEMBERS:
        program = "from raftq_k8s.release import EDITED; print(EDITED)"
        assert release.kubectl("exec", member, "--", "python", "-c", program) == "not committed\n"
    values = json.loads(helm("get", "values", "raftq", "--namespace", release.namespace, "--output", "json"))
    assert values["podLabels"] == {"kept": "yes"}


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_namespace_administrator_gets_a_release_without_the_direct_route(terminal: Terminal) -> None:
    release, command = terminal.release, f"make deploy IMAGE={REGISTRY}/raftq"
    terminal.become_namespace_administrator()
    assert "directRoute.enabled=false" in terminal.run(command)
    assert roles(terminal.run(f"{command} ARGS='--set podLabels.run=second'")) == ONE_LEADER
    assert release.leader_services == (BY_LABEL,)

    before = release.wait_settled()
    release.kubectl("delete", "pod", before.name, "--wait=false")
    release.wait_elected(before)
    assert release.wait_settled().name != before.name
    eventually(lambda: release.put(release.services[BY_LABEL], "colour", "blue").status == 200, "a write")


@pytest.mark.long
@pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)
def test_ticket_seller_of_the_guide_continues_in_the_next_leader(terminal: Terminal, image: Image) -> None:
    install(terminal, image, {})
    outputs = follow(commands_of("docs/keep-state.md", without="^raftq agent|curl|RAFT_TERM|venv"), terminal)
    first, second = (json.loads(output_of(outputs, f"orders/{name}")) for name in ("first", "second"))
    assert (first["ticket"], second["ticket"]) == (1, 2)
    assert first["pod"] != second["pod"]
    terminal.release.wait_rolled_out()
    assert json.loads(terminal.run(command_of("docs/keep-state.md", "orders/second")))["ticket"] == 2
