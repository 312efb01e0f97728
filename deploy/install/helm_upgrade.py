"""The `helm upgrade --install` command of `make deploy`, and its dry run."""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from deploy.commands import Refused, capture
from deploy.install.cluster import Context, Object, Unanswered
from deploy.install.options import ImageName

NAME = "raftq"
CHART = Path(__file__).parents[1] / "helm" / "raftq"
NODE_PROXY_SUFFIX = "-node-proxy"
_STANDARD_INPUT = re.compile(r"(^|^-f|[=,])(-|/dev/stdin)(,|$)")


def node_proxies(objects: Sequence[Object]) -> list[Object]:
    """Return the DaemonSet of the node proxies, if `objects` have it. `extraObjects` can add other DaemonSets."""
    daemon_sets = (each for each in objects if each["kind"] == "DaemonSet")
    return [each for each in daemon_sets if each["metadata"].get("name", "").endswith(NODE_PROXY_SUFFIX)]


class Preview(NamedTuple):
    objects: list[Object]
    user_values: dict[str, Any]
    """The values that the user has set, now or for an earlier revision."""
    is_first: bool
    """Whether this is a first installation. Failed attempts do not count."""


class Upgrade(NamedTuple):
    context: Context
    namespace: str
    options: Sequence[str]
    creates_namespace: bool

    @property
    def target(self) -> tuple[str, ...]:
        return ("--kube-context", self.context.name, "--namespace", self.namespace)

    def arguments(self, image: ImageName) -> list[str]:
        """Return the arguments with which Helm applies the chart and keeps the values that were set earlier."""
        create = ["--create-namespace"] if self.creates_namespace else []
        upgrade = ["upgrade", NAME, str(CHART), "--install", "--reset-then-reuse-values", *create]
        # A digest that was set earlier would override the tag.
        image_values = f"image.repository={image.repository},image.tag={image.tag},image.digest="
        return [*upgrade, *self.options, *self.target, "--set-string", image_values]

    def preview(self, image: ImageName) -> Preview:
        """Return what Helm would apply. Raises `Refused` if Helm rejects the command, or `Unanswered`."""
        if any(map(_STANDARD_INPUT.search, self.options)):
            raise Unanswered("ARGS takes values from standard input, which Helm can read only once")
        done = capture("helm", *self.arguments(image), "--dry-run=server", "--output", "json")
        if done.returncode and self.creates_namespace:
            raise Unanswered(done.stderr.strip())  # the cause may be that a dry run does not create the namespace
        if done.returncode:
            raise Refused(
                f"Helm's dry run failed: check ARGS, and your permissions in NAMESPACE={self.namespace} "
                f"(docs/rbac.md)\n{done.stderr.strip()}"
            )
        try:
            release = json.loads(done.stdout)
            objects = [each for each in yaml.safe_load_all(release["manifest"]) if each]
        except (ValueError, KeyError, yaml.YAMLError):
            raise Unanswered("Helm's dry run printed no readable manifest") from None
        objects = [item for each in objects for item in each.get("items", [each])]
        return Preview(objects, release.get("config") or {}, release["version"] == 1 or not self._is_installed())

    def replaces_digest(self) -> bool:
        """Return whether the Helm release has an `image.digest`, which this upgrade clears."""
        found = capture("helm", "get", "values", NAME, *self.target, "--output", "json")
        values = None if found.returncode else json.loads(found.stdout)
        return bool(((values or {}).get("image") or {}).get("digest"))

    def _is_installed(self) -> bool:
        history = capture("helm", "history", NAME, *self.target, "--output", "json")
        if history.returncode:
            return True
        states = [revision["status"] for revision in json.loads(history.stdout)]
        return states[-1] != "uninstalled" and set(states) != {"failed"}
