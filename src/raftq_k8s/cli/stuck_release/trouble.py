"""Types that describe a problem with one object of a Helm release, and helpers that build the suggested commands.

Each check examines a single object, and uses the same wording for all objects with the same cause. `diagnosis.py`
groups identical results, and adds the commands that carry out the advice.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from raftq_k8s.cli.findings import Finding, Severity

WAITS = "ready"
"""Check name for problems that may only be the consequence of another problem."""

_MAX_QUOTE = 400


class Trouble(NamedTuple):
    check: str
    found: str
    """Description of the problem. It omits the object's name, so that identical problems can be grouped."""
    advice: str
    """The remedy. `diagnosis.py` adds the namespace and context to `kubectl`, and replaces `POD` with a pod's name."""
    values: tuple[str, ...] = ()
    """Helm values that fix the problem, in the syntax of `helm upgrade --set`."""
    severity: Severity = Severity.ERROR
    unready_container: str = ""
    """Name of the application's container, if all that is known is that it runs and is not ready."""
    replaces_claim: bool = False
    """Whether the object is an unbound PVC of the application that must be recreated from a corrected template."""


class PodFinding(NamedTuple):
    """A finding with the objects that it is about, so that other checks need not repeat it."""

    finding: Finding
    pods: tuple[str, ...]
    unready_container: str = ""
    """Name of the application's container, if all that is known is that it runs and is not ready."""


class Place(msgspec.Struct, frozen=True):
    """The context, namespace and Helm release to put into suggested commands, so that they reach the right cluster."""

    namespace: str = ""
    """The namespace of the agents. It is empty if no kubeconfig was used, and suggested commands then have no
    options."""
    context: str = ""
    """The kubeconfig context that the user selected, or an empty string for the current context."""
    release: str = ""
    """Value of the option `--release`, if it was given."""

    def kubectl(self, command: str) -> str:
        return f"kubectl{self._options('--context')} {command}"

    def helm(self, command: str) -> str:
        return f"helm{self._options('--kube-context')} {command}"

    def raftq(self, command: str) -> str:
        release = f" --release {self.release}" if self.release else ""
        return f"raftq{self._options('--context')}{release} {command}"

    def _options(self, context_option: str) -> str:
        options = {context_option: self.context, "--namespace": self.namespace}
        return "".join(f" {name} {value}" for name, value in options.items() if value)

    def upgrade(self, release: str, values: Iterable[str] = ()) -> str:
        """Return a `helm upgrade` command that sets `values`. The user must replace CHART with the chart's location."""
        chosen = ",".join(values)
        option = f" --set '{chosen}'" if "[" in chosen else f" --set {chosen}" if chosen else ""
        return self.helm(f"upgrade {release} CHART --reuse-values{option}")


NO_KUBECONFIG = Place()


def with_commands(advice: str, commands: Iterable[str]) -> str:
    """Append commands to a piece of advice, each on its own indented line so that it is easy to copy."""
    return "\n".join([advice, *(f"  {command}" for command in commands)])


def quote(message: str) -> str:
    """Return a Kubernetes message as a single line, truncated to `_MAX_QUOTE` characters."""
    line = re.sub(r"\s+", " ", message).strip()
    return line if len(line) <= _MAX_QUOTE else f"{line[:_MAX_QUOTE]}…"
