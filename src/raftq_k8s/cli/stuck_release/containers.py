"""Containers that do not start, do not stay, or do not become ready.

Before the first process the kubelet says what is missing. Afterwards the process itself knows best: an agent that
cannot run, or waits, says so in its log, and what to do.
"""

import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from raftq_k8s import log_markers
from raftq_k8s.cli.findings import Severity
from raftq_k8s.cli.stuck_release.objects import AGENT, ContainerStatus, Event, Terminated, Waiting
from raftq_k8s.cli.stuck_release.trouble import WAITS, Trouble, quote

_EXIT_UNUSABLE = 2
"""Exit code of an agent that cannot run as configured (`agent/main.py`)."""

_STARTING = {"", "ContainerCreating", "PodInitializing"}
_MISSING = "create it, or correct the value that names it (what the chart creates, helm upgrade creates again)"
_OBSTACLES = {
    "FailedMount": _MISSING,
    "FailedAttachVolume": "wait until the other node releases the volume; if that node is lost, see docs/failures.md",
    "FailedCreatePodSandBox": "this is a problem of the node or of its network: ask who runs the cluster",
}
"""Advice by the reason of events from before the first process."""


def check_container(container: ContainerStatus, events: Sequence[Event], log: str) -> Trouble:
    """`container`: one that is not ready, and has its image. `events`: of the pod, the latest first. `log`: last lines
    of the container, empty if they are unknown."""
    name, state = container.name, container.state
    before = container.last_state.terminated
    if state.terminated is not None:
        return _describe_crash(name, state.terminated, read_message(log))
    if before is not None and (state.waiting is not None or before.reason == "OOMKilled"):
        return _describe_crash(name, before, read_message(log))
    if state.running is not None:
        return _describe_running(name, events, read_message(log))
    return _describe_waiting(name, state.waiting or Waiting(), events)


def _describe_waiting(name: str, waiting: Waiting, events: Sequence[Event]) -> Trouble:
    """No process has started yet."""
    if waiting.reason == "CreateContainerConfigError":
        return Trouble("container", f"{name} cannot start: {_without_names(waiting.message)}", _MISSING)
    if waiting.reason not in _STARTING:
        found = f"{name} cannot start: {_without_names(waiting.message) or waiting.reason}"
        return Trouble("container", found, "correct its image, or its command")
    lasting = (event for event in events if "failed to sync" not in event.message)  # the kubelet has just begun
    if obstacle := next((event for event in lasting if event.reason in _OBSTACLES), None):
        found = f"{name} cannot start: {_without_names(obstacle.message)}"
        return Trouble("container", found, _OBSTACLES[obstacle.reason])
    doing = "pulls its image" if events and events[0].reason == "Pulling" else "is being created"
    return Trouble(WAITS, f"{name} {doing}", "wait", severity=Severity.WARNING)


def _without_names(message: str) -> str:
    """Without what is different in each pod."""
    return quote(re.sub(r'^MountVolume\.SetUp failed for volume "[^"]*" : | \(pod: .*\)$', "", message))


def _describe_crash(name: str, crash: Terminated, said: "LogMessage | None") -> Trouble:
    if crash.reason == "OOMKilled":
        found = f"{name} was killed because it needs more memory than its limit"
        if name == AGENT:
            return Trouble("container", found, "raise resources.limits.memory", ("resources.limits.memory=1Gi",))
        return Trouble("container", found, "raise resources.limits.memory of this container")
    last = quote(said.text if said else crash.message)
    found = f"{name} ends with exit code {crash.exit_code}{f': {last}' if last else ''}"
    if known := _explain(found, last):
        return known
    if name == AGENT and crash.exit_code == _EXIT_UNUSABLE:
        return Trouble("container", found, "correct that by the values of the chart (settings: extraEnv and extraArgs)")
    return Trouble("container", found, f"see the rest of its log: kubectl logs POD --previous --container {name}")


def _describe_running(name: str, events: Sequence[Event], said: "LogMessage | None") -> Trouble:
    """The process runs, but its readiness probe fails, or cannot be tried."""
    if events and events[0].reason == "NodeNotReady":
        return Trouble("node", "its node does not answer", "see kubectl get nodes: the pod comes back with its node")
    if said is None or name != AGENT:
        advice = f"see its log: kubectl logs POD --container {name}"
        return Trouble(WAITS, f"{name} runs, but is not ready", advice, unready_container="" if name == AGENT else name)
    if said.text == log_markers.NO_PEERS:
        advice = "wait a minute; if it stays so, check the cluster's DNS, and the value clusterDomain"
        return Trouble(WAITS, f"{name} runs, but finds no other pod by DNS", advice)
    found = f"{name} runs, but is not ready: {quote(said.text)}"
    if known := _explain(found, said.text):
        return known
    if not said.is_problem:
        return Trouble(WAITS, found, "wait", severity=Severity.WARNING)
    return Trouble(WAITS, found, "see docs/troubleshooting.md, No leader appears")


_CAUSES = (
    (
        rf"{log_markers.ROLE_MISSING}|\b403\b",
        "rights",
        "let the chart create the Role, or bind one like it",
        ("rbac.create=true",),
    ),
    (log_markers.DISCOVERY_FAILED, "DNS", "check the pods of the cluster's DNS in kube-system, and clusterDomain", ()),
    (r"exec format error", "image", "build the image for the processors of the nodes, too", ()),
)
"""Check, advice and values by what the log says."""


def _explain(found: str, said: str) -> Trouble | None:
    for pattern, check, advice, values in _CAUSES:
        if re.search(pattern, said):
            return Trouble(check, found, advice, values)
    return None


class LogMessage(NamedTuple):
    text: str
    is_problem: bool
    """Not only information."""


class _Line(msgspec.Struct, frozen=True):
    """Of an agent with `log.format=json`."""

    message: str
    level: str = ""


_TEXT_LINE = re.compile(r"[\d:.]{12} (?P<level>[A-Z]+) +.*? · (?P<message>.*)")
_INFORMATION = {"DEBUG", "INFO"}
_REQUEST = re.compile(r": (?:GET|PATCH|POST) https?://.*")
"""What the Kubernetes API has answered to whom: the text before it says the same."""


def read_message(log: str) -> LogMessage | None:
    """The last problem in a log, or else its last line. `None` if it is empty."""
    messages = [message for line in log.splitlines() if line.strip() and (message := _parse(line))]
    return next((each for each in reversed(messages) if each.is_problem), messages[-1] if messages else None)


def _parse(line: str) -> LogMessage | None:
    try:
        entry = msgspec.json.decode(line, type=_Line)
    except msgspec.MsgspecError:
        if (text := _TEXT_LINE.match(line)) is None:
            return LogMessage(line, is_problem=True)  # of another program, or of an agent that cannot run
        entry = _Line(text["message"], text["level"])
    if entry.message.startswith(log_markers.LOOP_STALLED):  # a stall never keeps an agent from being ready
        return None
    return LogMessage(_REQUEST.sub("", entry.message), entry.level not in _INFORMATION)
