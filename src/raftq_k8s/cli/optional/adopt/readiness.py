"""Makes a Deployment's rollout wait for the trial of the new revision.

The wrapper serves a readiness probe, which fails in the pods of a new revision until the program has passed its trial
there. This module chooses the port, builds that probe, and makes sure that the rollout's deadline outlasts a trial.
"""

import json
import math
import re
from collections.abc import Mapping
from itertools import count
from typing import Final

from raftq_k8s.cli.optional.adopt.patches import DELETED, Manifest, difference
from raftq_k8s.cli.optional.adopt.probes import failure_s, read_probes, without_defaults
from raftq_k8s.cli.optional.wrapper_options import options_of
from raftq_k8s.kube.rules.pod_shutdown import DEFAULT_GRACE_S
from raftq_k8s.util.text_input import trim
from raftq_k8s.wrapper.probes import parse_probes
from raftq_k8s.wrapper.trial import DEFAULT_TRIAL_S, PATIENCE

_USUAL_PORTS: Final = range(7481, 7500)
_PORT_NAME: Final = "raftq-ready"
_PATH: Final = "/ready"
_TIMING: Final = {"periodSeconds": 2, "timeoutSeconds": 5, "failureThreshold": 3}
"""Timing of the wrapper's readiness probe. If the wrapper hangs, its pod stays ready for about 15 seconds."""
_DEFAULT_DEADLINE_S: Final = 600
_MAX_DEADLINE_S: Final = 2**31 - 1
_POD_START_S: Final = 60
"""Seconds that a rollout's deadline allows for scheduling a pod, pulling its images and joining the election."""


def choose_port(pod: Manifest) -> int:
    """Return the first port from 7481 that no container of the pod uses. `pod` is the pod's `spec`.

    A program need not declare its ports, so a number in a probe, an argument or a variable also counts as used.
    """
    numbers = set(re.findall(r"\b\d+\b", json.dumps([pod["containers"], pod.get("initContainers")])))
    return next(port for port in count(_USUAL_PORTS.start) if str(port) not in numbers)


def probe_patch(pod: Manifest, container: Manifest, port: int) -> Manifest:
    """Return the patch of a container that replaces its readiness probe with one for the wrapper's `port`."""
    probe = {"httpGet": {"path": _PATH, "port": port}, **_TIMING}
    patch: Manifest = {"readinessProbe": difference(without_defaults(container.get("readinessProbe") or {}), probe)}
    if pod.get("hostNetwork"):
        # The scheduler keeps pods with the same host port apart. Otherwise one wrapper could answer for another.
        patch["ports"] = [{"containerPort": port, "hostPort": port, "name": _PORT_NAME}]
    return patch


def has_wrapper_probe(container: Manifest) -> bool:
    """Return whether a container's readiness probe is that of the wrapper, and not that of the program.

    The probe outlives `--readiness-port` if `kubectl apply` has reverted the container's command.
    """
    request = (container.get("readinessProbe") or {}).get("httpGet") or {}
    names = {each.get("name"): each["containerPort"] for each in container.get("ports") or ()}
    port = names.get(request.get("port", ""), request.get("port"))
    is_chosen = str(port) == trim(options_of(container).get("--readiness-port", ""))
    return is_chosen or (request.get("path") == _PATH and port in _USUAL_PORTS)


def removal_patch(container: Manifest) -> Manifest:
    """Return the patch of a container that removes what `probe_patch` has added."""
    patch: Manifest = {"readinessProbe": None} if has_wrapper_probe(container) else {}
    for each in container.get("ports") or ():
        if each.get("name") == _PORT_NAME:
            patch["ports"] = [{"containerPort": each["containerPort"], **DELETED}]
    return patch


def deadline_patch(spec: Manifest, options: Mapping[str, str]) -> Manifest:
    """Return the patch of a Deployment's `spec` that raises `progressDeadlineSeconds` if a trial could outlast it.

    `options` are those of `raftq run`. Kubernetes sees no progress from the creation of a new pod until it is ready.
    """
    probes = read_probes(options.get("--probes", ""))
    startup = probes.pop("startupProbe", None)
    needed_s = (
        _POD_START_S
        + spec["template"]["spec"].get("terminationGracePeriodSeconds", DEFAULT_GRACE_S)  # the old instance stops
        + (_delay_s(startup) + failure_s(startup) if startup else 0)
        + max(map(_delay_s, probes.values()), default=0)
        + math.ceil(max(PATIENCE * trial_s_of(options), patience_s(options)) + trial_s_of(options))
        + spec.get("minReadySeconds", 0)
    )
    needed_s = min(needed_s, _MAX_DEADLINE_S)
    is_enough = needed_s <= spec.get("progressDeadlineSeconds", _DEFAULT_DEADLINE_S)
    return {} if is_enough else {"progressDeadlineSeconds": needed_s}


def patience_s(options: Mapping[str, str]) -> float:
    """Return the seconds that the probes in the options of `raftq run` give a program to become healthy."""
    try:
        return parse_probes(options.get("--probes") or "{}").patience_s
    except ValueError:
        return 0.0


def _delay_s(probe: Manifest) -> int:
    return int(probe.get("initialDelaySeconds", 0))


def trial_s_of(options: Mapping[str, str]) -> float:
    """Return `--trial` from the options of `raftq run`, or its default if the option is absent or is a variable."""
    try:
        seconds = float(trim(options.get("--trial", "")).removesuffix("s"))
    except ValueError:
        return DEFAULT_TRIAL_S
    return seconds if 0 <= seconds < _MAX_DEADLINE_S else DEFAULT_TRIAL_S
