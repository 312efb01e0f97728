"""Types that describe a problem with one object of a Helm release.

Each check examines a single object, and uses the same wording for all objects with the same cause. `diagnosis.py`
groups identical results, and adds the values and commands that carry out the advice.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from raftq_k8s.cli.common.findings import Finding, Severity, shorten
from raftq_k8s.cli.common.values_file import MERGE, value_lines

WAITS = "ready"
"""Name of the `raftq doctor` check for symptoms: a pod is not ready, but the root cause may be elsewhere.

Such a problem is reported only if no more specific problem was found.
"""

WAIT_FOR_POD = "wait a moment, and run raftq doctor again"

LOST_VOLUME_GUIDE = "docs/recovery.md#one-volume-is-lost"

UPGRADE = "Then upgrade the Helm release with that file."

_MAX_QUOTE = 400


class Issue(NamedTuple):
    check: str
    found: str
    """Description of the problem. It omits the name of the affected pod or PVC, so that identical problems can be
    grouped.
    """
    advice: str
    """Text that tells the user how to fix the problem.

    Before it is shown, `POD` is replaced with the name of the first affected object, and the commands of
    `ANY_CLUSTER` get the namespace and context.
    """
    values: tuple[str, ...] = ()
    """Helm values that fix the problem, in the form that `value_lines` takes."""
    severity: Severity = Severity.ERROR
    unready_container: str = ""
    """Name of the application container, if the problem is that it runs but is not ready. Otherwise empty."""
    replaces_claim: bool = False
    """Whether the fix is to recreate an unbound PVC, after the user has corrected its template."""
    sidecar_advice: str = ""
    """Replaces `advice` if the agents are in a user's own StatefulSet."""


class PodFinding(NamedTuple):
    """A finding of `raftq doctor`, together with the names of the affected pods or other objects."""

    finding: Finding
    pods: tuple[str, ...]
    unready_container: str = ""
    """Name of the application container, if the problem is that it runs but is not ready. Otherwise empty."""


def with_commands(advice: str, commands: Iterable[str]) -> str:
    """Append shell commands to the text `advice`. Each command gets its own indented line."""
    return "\n".join([advice, *(f"  {command}" for command in commands)])


def with_values(advice: str, values: Iterable[str], then: str = UPGRADE) -> str:
    """Append the lines for the user's values file to the text `advice`, followed by the steps that apply them."""
    return "\n".join([with_commands(f"{advice}. {MERGE}:", value_lines(values)), then])


def quote(message: str) -> str:
    """Return a Kubernetes message as a single line, truncated to about `_MAX_QUOTE` characters."""
    return shorten(re.sub(r"\s+", " ", message).strip(), _MAX_QUOTE)
