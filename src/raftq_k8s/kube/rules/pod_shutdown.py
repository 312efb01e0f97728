"""Reads from a pod's manifest what happens to a container when the pod is deleted.

The kubelet first runs the container's `preStop` hook, and only then sends the stop signal. The time that the hook takes
is subtracted from the pod's grace period (`killContainer` in the kubelet's `kuberuntime_container.go`).
"""

import math
import posixpath
import re
from collections.abc import Mapping
from typing import Any, Final

DEFAULT_GRACE_S: Final = 30
"""Default value in seconds of both `terminationGracePeriodSeconds` and `raftq run --stop-timeout`."""
_LEAST_GRACE_S: Final = 2
"""Seconds that the kubelet leaves a container even if its hook has used up the grace period."""
_SHELLS: Final = ("sh", "ash", "bash", "dash")
_SLEEP: Final = re.compile(r"\s*(?:exec\s+)?(?:/[\w/]*/)?sleep\s+(\d{1,9}(?:\.\d+)?)([sm]?)[\s;]*")
_PROXIES: Final = ("istio-proxy", "linkerd-proxy", "consul-dataplane", "kuma-sidecar")


def pre_stop_s(container: Mapping[str, Any]) -> int | None:
    """Return how many seconds a container's `preStop` hook takes, or 0 if it has none.

    Returns `None` if the hook does anything other than sleep, because its duration is then unknown.
    """
    hook = (container.get("lifecycle") or {}).get("preStop")
    if not hook:
        return 0
    if "sleep" in hook:
        return int(hook["sleep"].get("seconds", 0))
    words = (hook.get("exec") or {}).get("command") or [""]
    if len(words) == 3 and posixpath.basename(words[0]) in _SHELLS and words[1] == "-c":
        words = words[2:]
    found = _SLEEP.fullmatch(" ".join(words))
    return None if found is None else math.ceil(float(found[1]) * (60 if found[2] == "m" else 1))


def time_to_stop_s(pod: Mapping[str, Any], container: Mapping[str, Any]) -> int:
    """Return the seconds from a container's stop signal until the kubelet kills it. `pod` is the pod's `spec`.

    A `preStop` hook of unknown duration is not subtracted.
    """
    grace_s: int = pod.get("terminationGracePeriodSeconds", DEFAULT_GRACE_S)
    return max(grace_s - (pre_stop_s(container) or 0), min(grace_s, _LEAST_GRACE_S))


def find_early_proxy(pod: Mapping[str, Any]) -> str | None:
    """Return the name of a service mesh's proxy that is not a native sidecar. `pod` is the pod's `spec`.

    Such a proxy gets its stop signal at the same time as the other containers, which may then lose their network.
    """
    return next((each["name"] for each in pod["containers"] if each["name"] in _PROXIES), None)
