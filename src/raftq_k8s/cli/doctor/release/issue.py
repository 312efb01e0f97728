"""Types that describe a problem with one object of a Helm release, and helpers that build the suggested commands.

Each check examines a single object, and uses the same wording for all objects with the same cause. `diagnosis.py`
groups identical results, and adds the commands that carry out the advice.
"""

import re
import shlex
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from raftq_k8s.cli.common.findings import Finding, Severity

WAITS = "ready"
"""Name of the `raftq doctor` check for symptoms: a pod is not ready, but the root cause may be elsewhere.

Such a problem is reported only if no more specific problem was found.
"""

CHART_HINT = (
    "Replace CHART with the location of the chart that you installed, such as deploy/helm/raftq. If raftq is a "
    "subchart, use your parent chart instead"
)
"""Explains the placeholder in the commands that `KubeContext.upgrade` returns."""

_MAX_QUOTE = 400


class Issue(NamedTuple):
    check: str
    found: str
    """Description of the problem. It omits the name of the affected pod or PVC, so that identical problems can be
    grouped.
    """
    advice: str
    """Text that tells the user how to fix the problem.

    Before it is shown, `POD` is replaced with the name of the first affected object, and each kubectl command gets the
    namespace and context.
    """
    values: tuple[str, ...] = ()
    """Helm values that fix the problem, in the syntax of `helm upgrade --set`."""
    severity: Severity = Severity.ERROR
    unready_container: str = ""
    """Name of the application container, if the problem is that it runs but is not ready. Otherwise empty."""
    replaces_claim: bool = False
    """Whether the fix is to delete and recreate the PVC.

    This applies to an unbound PVC that was created from the Helm value `extraVolumeClaimTemplates`.
    """


class PodFinding(NamedTuple):
    """A finding of `raftq doctor`, together with the names of the affected pods or other objects."""

    finding: Finding
    pods: tuple[str, ...]
    unready_container: str = ""
    """Name of the application container, if the problem is that it runs but is not ready. Otherwise empty."""


class KubeContext(msgspec.Struct, frozen=True):
    """Builds the kubectl, helm and raftq commands that `raftq doctor` suggests, for a given context and namespace."""

    namespace: str = ""
    """The namespace of the agents, or an empty string if no kubeconfig was used."""
    context: str = ""
    """The kubeconfig context that the user selected, or an empty string for the current context."""
    release: str = ""
    """Value of the option `--release`, if it was given."""
    kubeconfig: str = ""
    """Value of the option `--kubeconfig`, if it was given."""

    def kubectl(self, command: str) -> str:
        """Return a kubectl command. If the namespace is unknown, the command has the placeholder AGENTS_NAMESPACE."""
        placeholder = "" if self.namespace else " --namespace AGENTS_NAMESPACE"
        return f"kubectl{self._options('--context')}{placeholder} {command}"

    def helm(self, command: str) -> str:
        return f"helm{self._options('--kube-context')} {command}"

    def raftq(self, command: str) -> str:
        release = f" --release {self.release}" if self.release else ""
        return f"raftq{self._options('--context')}{release} {command}"

    def fill_in(self, text: str) -> str:
        """Replace the placeholder AGENTS_NAMESPACE in the commands of `text`, if the namespace is known."""
        if not self.namespace:
            return text
        text = text.replace("kubectl --namespace AGENTS_NAMESPACE ", self.kubectl(""))
        text = text.replace("raftq --namespace AGENTS_NAMESPACE ", self.raftq(""))
        return text.replace("AGENTS_NAMESPACE", self.namespace)

    def _options(self, context_option: str) -> str:
        options = {"--kubeconfig": self.kubeconfig, context_option: self.context, "--namespace": self.namespace}
        return "".join(f" {name} {shlex.quote(value)}" for name, value in options.items() if value)

    def upgrade(self, release: str, values: Iterable[str] = ()) -> str:
        """Return a `helm upgrade` command that sets `values`. The user must replace CHART with the chart's location."""
        chosen = ",".join(values)
        option = f" --set '{chosen}'" if "[" in chosen else f" --set {chosen}" if chosen else ""
        return self.helm(f"upgrade {release} CHART --reuse-values{option}")


NO_KUBECONFIG = KubeContext()


def with_commands(advice: str, commands: Iterable[str]) -> str:
    """Append shell commands to the text `advice`. Each command gets its own indented line."""
    return "\n".join([advice, *(f"  {command}" for command in commands)])


def quote(message: str) -> str:
    """Return a Kubernetes message as a single line, truncated to `_MAX_QUOTE` characters."""
    line = re.sub(r"\s+", " ", message).strip()
    return line if len(line) <= _MAX_QUOTE else f"{line[:_MAX_QUOTE]}…"
