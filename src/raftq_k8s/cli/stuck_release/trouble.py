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
    replaces_claim: bool = False
    """Whether the object is an unbound claim of the application that must be created again from a new template."""


class PodFinding(NamedTuple):
    """A finding with the objects that it is about, so that other checks need not repeat it."""

    finding: Finding
    pods: tuple[str, ...]
    unready_container: str = ""
    """As in `Trouble`."""


class Place(msgspec.Struct, frozen=True):
    """Where commands must go, so that they reach no other cluster."""

    namespace: str = ""
    """Empty if the cluster was not chosen with a kubeconfig. Commands then have no options."""
    context: str = ""
    """If another one than the current context of the kubeconfig was chosen."""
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
        """CHART is left to the reader, who knows where it came from."""
        chosen = ",".join(values)
        option = f" --set '{chosen}'" if "[" in chosen else f" --set {chosen}" if chosen else ""
        return self.helm(f"upgrade {release} CHART --reuse-values{option}")


NO_KUBECONFIG = Place()


def with_commands(advice: str, commands: Iterable[str]) -> str:
    """Each command on a line of its own, to be copied."""
    return "\n".join([advice, *(f"  {command}" for command in commands)])


def quote(message: str) -> str:
    """A message of Kubernetes on one line, without its end if it is very long."""
    line = re.sub(r"\s+", " ", message).strip()
    return line if len(line) <= _MAX_QUOTE else f"{line[:_MAX_QUOTE]}…"
