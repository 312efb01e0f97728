"""What is wrong with one object of a release, in words that are equal for all objects with the same cause.

Rules look at one object each, and know neither the others nor the cluster. `diagnosis.py` groups their answers, and
adds the commands that carry out the advice.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from raftq_k8s.cli.findings import Finding, Severity

WAITS = "ready"
"""Check of troubles that may be the consequence of another one."""

_MAX_QUOTE = 400


class Trouble(NamedTuple):
    check: str
    found: str
    """What is wrong, without the name of the object."""
    advice: str
    values: tuple[str, ...] = ()
    """Values of the chart that cure it, as for `helm upgrade --set`."""
    severity: Severity = Severity.ERROR
    unready_container: str = ""
    """Name of the application's container, if all that is known is that it runs and is not ready."""


class PodFinding(NamedTuple):
    """A finding with the objects that it is about, so that other checks need not repeat it."""

    finding: Finding
    pods: tuple[str, ...]
    unready_container: str = ""
    """As in `Trouble`."""


class Place(msgspec.Struct, frozen=True):
    """Where commands must go, so that they reach no other cluster."""

    namespace: str
    context: str = ""
    """If another one than the current context of the kubeconfig was chosen."""

    def kubectl(self, command: str) -> str:
        context = f" --context {self.context}" if self.context else ""
        return f"kubectl{context} --namespace {self.namespace} {command}"

    def helm(self, command: str) -> str:
        context = f" --kube-context {self.context}" if self.context else ""
        return f"helm{context} --namespace {self.namespace} {command}"

    def upgrade(self, release: str, values: Iterable[str] = ()) -> str:
        """CHART is left to the reader, who knows where it came from."""
        chosen = ",".join(values)
        option = f" --set '{chosen}'" if "[" in chosen else f" --set {chosen}" if chosen else ""
        return self.helm(f"upgrade {release} CHART --reuse-values{option}")


def with_commands(advice: str, commands: Iterable[str]) -> str:
    """Each command on a line of its own, to be copied."""
    return "\n".join([advice, *(f"  {command}" for command in commands)])


def quote(message: str) -> str:
    """A message of Kubernetes on one line, without its end if it is very long."""
    line = re.sub(r"\s+", " ", message).strip()
    return line if len(line) <= _MAX_QUOTE else f"{line[:_MAX_QUOTE]}…"
