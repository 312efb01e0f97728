"""What `raftq adopt` knows about a Deployment, the plans that it can make for it, and how a plan is shown."""

import json
import shlex
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.optional.adopt.injection import Record
from raftq_k8s.cli.optional.adopt.patches import Manifest, changes, merge
from raftq_k8s.cli.optional.adopt.probes import read_probes
from raftq_k8s.cli.optional.wrapper_options import find_wrapped, options_of
from raftq_k8s.kube.objects import EndpointSlice

_SHORT = 80
"""Maximum number of characters of a value, or of a script in a command line, in the table of planned changes."""


class WorkloadSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A Deployment, together with the objects in its namespace that affect whether it can be adopted."""

    deployment: Manifest
    services: Sequence[Manifest] = ()
    autoscalers: Sequence[Manifest] = ()
    budgets: Sequence[Manifest] = ()
    claims: Sequence[Manifest] = ()
    quotas: Sequence[Manifest] = ()
    policies: Sequence[Manifest] = ()
    pods: Sequence[Manifest] = ()
    """The pods that have the `matchLabels` of the Deployment's selector and have not terminated, whoever owns them."""
    replica_sets: Sequence[Manifest] = ()
    """The ReplicaSets that have those labels."""
    nodes: Sequence[Manifest] = ()
    """The nodes of the Kubernetes cluster. The list is empty if it cannot be read, or if no check needs it."""
    routes: Sequence[EndpointSlice] = ()
    """The EndpointSlices that agents have written. Like `ingresses`, they are read only if a leader Service exists."""
    ingresses: Sequence[Manifest] = ()
    unreadable: frozenset[str] = frozenset()
    """The kinds of object, such as `Node`, that the user is not allowed to list."""

    @property
    def own_autoscalers(self) -> list[Manifest]:
        """The HorizontalPodAutoscalers that scale the Deployment."""
        return [
            each
            for each in self.autoscalers
            for target in [each["spec"]["scaleTargetRef"]]
            if (target["kind"], target["name"]) == ("Deployment", self.deployment["metadata"]["name"])
        ]


class CannotAdopt(Exception):
    """The Deployment cannot be adopted or updated, or its adoption cannot be undone. The message says why."""


class CommandMissing(CannotAdopt):
    """The container has no `command` in the manifest. It must be read from the image, or be passed after `--`."""

    def __init__(self, container: str, arguments: Sequence[str], writer: str | None = None) -> None:
        """Build the message for `container`. It does not quote the container's `arguments`, which may hold secrets."""
        missing = "ENTRYPOINT, followed by the container's args" if arguments else "ENTRYPOINT and CMD"
        super().__init__(
            f"the container {container} has no command in the manifest, so raftq cannot tell which program to run: "
            f"after `--`, pass the image's {missing}"
        )
        self.container = container
        self.writer = writer
        """The tool that manages the Deployment, such as Helm, or `None`. The message does not mention it."""


class Adoption(NamedTuple):
    original: Manifest
    """The Deployment without the `raftq run` wrapper."""
    patch: Manifest
    adopted: Manifest
    notes: tuple[str, ...]
    """Side effects of the adoption, and follow-up changes that the user should make."""
    leader_services: tuple[str, ...] = ()
    """Names of the leader Services that must follow the singleton's election."""


class Removal(NamedTuple):
    original: Manifest
    """The Deployment without the `raftq run` wrapper."""
    record: Record
    notes: tuple[str, ...]


class Step(NamedTuple):
    text: str
    patch: Manifest | None = None


class Advice(NamedTuple):
    """Manual steps for adopting a Deployment that is managed by a tool such as Helm or Argo CD.

    The user must deploy each step separately. Otherwise the new pods would start while the old ones still run.
    """

    writer: str
    steps: tuple[Step, ...]
    notes: tuple[str, ...]
    target: Manifest
    """The Deployment after all steps."""


def draw_plan(
    heading: str, manifest: Manifest, patch: Manifest, services: Mapping[str, str], notes: Sequence[str]
) -> RenderableType:
    """Draw what `patch` changes in the Deployment `manifest`. `services` describes the change of each Service."""
    wrapped = find_wrapped(merge(manifest, patch)["spec"]["template"]["spec"])
    kept_probes = read_probes(options_of(wrapped).get("--probes", "")) if wrapped else {}
    grid = Table.grid(padding=(0, 2, 0, 0))
    for field, before, after in changes(manifest, patch):
        short = field.removeprefix("spec.").removeprefix("template.spec.")
        change = _describe_change(_without_probes(before), _without_probes(after))
        if after is None and field.rpartition(".")[2] in kept_probes:
            change = "moves into --probes"
        grid.add_row(short, Text(change, overflow="fold"))
    for name, change in services.items():
        grid.add_row(f"Service {name}", Text(change, overflow="fold"))
    parts: list[RenderableType] = [Text(heading), Text(), grid, Text(), *(Text(f"· {note}") for note in notes)]
    return Padding(Group(*parts), (1, 1), expand=False)


def _without_probes(value: Any) -> Any:
    """Replace the JSON of `--probes` in a command line, because it is long, and its headers may contain a password."""
    if not isinstance(value, list) or "--probes" not in value[:-1]:
        return value
    position = value.index("--probes") + 1
    return [*value[:position], "JSON", *value[position + 1 :]]


def _describe_change(before: Any, after: Any) -> str:
    if after is None:
        return "removed"
    if before is None:
        return _as_text(after)
    if isinstance(after, list) and not all(isinstance(each, str) for each in after):
        # Omit the unchanged objects, which would fill the line.
        added, removed = (
            [each for each in one if each not in other] for one, other in ((after, before), (before, after))
        )
        return ", ".join(f"{verb} {_as_text(each)}" for verb, each in (("removes", removed), ("adds", added)) if each)
    if isinstance(after, list) and after[-len(before) :] == before:
        return f"{shlex.join(after[: -len(before)])} {_as_text(before)}"
    if isinstance(after, list):
        return f"   {_as_text(before)}\n→  {_as_text(after)}"
    return f"{_as_text(before)}  →  {_as_text(after)}"


def _as_text(value: Any) -> str:
    """Format a manifest value as one line, truncated to `_SHORT` characters. `--print` shows the full values.

    A command line keeps all of its arguments, because the user confirms them. Only scripts in it are truncated.
    """
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return " ".join(_shorten(each) if len(each.split()) > 1 else each for each in map(shlex.quote, value))
    return _shorten(json.dumps(value).replace('"', "") if isinstance(value, dict | list) else str(value))


def _shorten(text: str) -> str:
    return textwrap.shorten(text, _SHORT, placeholder=" …")
