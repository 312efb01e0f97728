"""The chart of the latest release, and the current chart as `helm upgrade --reuse-values` sees it."""

from collections.abc import Iterable
from pathlib import Path

import yaml

from tests.support.deploy.rendered_chart import copy_with_notes
from tests.support.releases.released_main import RELEASE, source_of

LATER_KEYS = (
    *("enabled", "global", "leaderPorts", "proxy", "nodeProxy", "bridge", "labelHoldSeconds", "drainSeconds"),
    *("followPodReadiness", "applicationHealthCheck", "applicationHealthCheckToleranceSeconds", "minReadySeconds"),
    *("extraVolumeClaimTemplates", "extraObjects", "restartOnConfigChange", "backup", "tls", "limits"),
    *("leaderServices", "releaseLeases", "monitoring.enabled", "monitoring.labels"),
    *("service.leaderSpec", "service.directHttpApi", "service.localAnnotations"),
    *("networkPolicy.allowExternal", "networkPolicy.meshes", "networkPolicy.egress"),
    *("auth.adminToken", "auth.metricsToken", "auth.tokenReview", "rbac.singletonNamespaces", "rbac.cli"),
)
"""The keys that a Helm release of the latest version can lack, if all of its upgrades used `--reuse-values`."""


def release_chart() -> Path:
    return source_of(RELEASE) / "deploy" / "helm" / "raftq"


CHANGED_DEFAULTS = ("tls.only", "limits.namespaceElections", "limits.namespaceCandidates")
"""The keys whose reused defaults differ from today's, as the changelog says."""


def copy_with_reused_values(copy: Path, without: Iterable[str] = (), reset: Iterable[str] = CHANGED_DEFAULTS) -> Path:
    """Copy the current chart with the defaults of the latest release, except for the dotted keys in both lists."""
    defaults = yaml.safe_load((release_chart() / "values.yaml").read_text())
    for key in (*reset, *without):
        parent, _, name = key.rpartition(".")
        del (defaults[parent] if parent else defaults)[name]
    (copy_with_notes(copy) / "values.yaml").write_text(yaml.safe_dump(defaults))
    return copy
