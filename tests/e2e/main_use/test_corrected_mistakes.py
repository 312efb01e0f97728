"""After a mistake, the corrected values file brings traffic to the leader, with at most one command of `raftq doctor`.

The summary at the end of the run says which cases needed that command.
"""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import pytest

from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import CHART, Access, CommandFailed, Image, run
from tests.support.cluster.raftq_release import MEMBERS, NAME, Release, namespace
from tests.support.waiting import Unanswered, eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

VALUES_FILE = """
leaderPorts: [{port: 80, targetPort: 8080}]
nodeSelector: {kubernetes.io/os: linux}
extraObjects:
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}}
  - {apiVersion: v1, kind: Secret, metadata: {name: password}}
extraVolumes:
  - {name: settings, configMap: {name: settings}}
  - {name: pages, emptyDir: {}}
extraInitContainers:
  - name: prepare
    image: IMAGE
    command: [bash, -c, 'printf $HOSTNAME > /pages/pod']
    volumeMounts: [{name: pages, mountPath: /pages}]
    securityContext: &restricted
      runAsNonRoot: true
      runAsUser: 1000
      allowPrivilegeEscalation: false
      capabilities: {drop: [ALL]}
      seccompProfile: {type: RuntimeDefault}
extraContainers:
  - name: web
    image: "IMAGE"
    command: [bash, -c, 'trap exit TERM; python3 -m http.server --directory /pages 8080 & wait']
    envFrom: [{secretRef: {name: password}}]
    volumeMounts: [{name: pages, mountPath: /pages}, {name: settings, mountPath: /settings}]
    readinessProbe: {httpGet: {path: /pod, port: 8080}, periodSeconds: 2, timeoutSeconds: 5}
    securityContext: *restricted
"""


class Mistake(NamedTuple):
    right: str
    wrong: str
    symptom: str | None
    """What `kubectl describe` shows for a pod with the mistake. `None` if such a pod becomes Ready."""


MISTAKES = {
    "image": Mistake('"IMAGE"', "localhost/typo:1\n    imagePullPolicy: Never", "ErrImageNeverPull"),
    "ConfigMap": Mistake("configMap: {name: settings}", "configMap: {name: typo}", '"typo" not found'),
    "Secret": Mistake("secretRef: {name: password}", "secretRef: {name: typo}", "CreateContainerConfigError"),
    "nodeSelector": Mistake("os: linux", "os: typo", "affinity/selector"),
    "probe": Mistake("path: /pod", "path: /typo", "statuscode: 404"),
    "targetPort": Mistake("targetPort: 8080", "targetPort: 8000", None),
    "initContainer": Mistake("printf", "typo", "Back-off restarting"),
}


@contextmanager
def empty_release(access: Access) -> Iterator[Release]:
    with namespace("mistakes") as place, Release(access, place) as release:
        yield release


@pytest.fixture(scope="module")
def installed(access: Access, image: Image) -> Iterator[Release]:
    with empty_release(access) as release:
        apply(release, image, VALUES_FILE)
        release.wait_rolled_out()
        yield release


def apply(release: Release, image: Image, values: str) -> None:
    """Apply a values file, and wait until the StatefulSet controller has seen it."""
    options = ("--namespace", release.namespace, *image.settings, "--values", "-")
    values = values.replace("IMAGE", f"{image.repository}:{image.tag}")
    run("helm", "upgrade", "--install", NAME, CHART, *options, feed=values)

    def is_observed() -> bool:
        found = release.get("statefulset", NAME)
        return bool(found["status"].get("observedGeneration") == found["metadata"]["generation"])

    eventually(is_observed, "the StatefulSet controller", every_s=1)


def responders(release: Release) -> set[str]:
    """Return the pods that respond through the leader's Services. Raises `Unanswered`."""
    places = (release.services[name]._replace(port=80) for name in release.leader_services)
    return {release.access.ask(place, "GET", "/pod").body.decode() for place in places}


def make(mistake: Mistake, release: Release, image: Image, pods: tuple[str, ...]) -> None:
    """Apply the file with the mistake, and wait until it has taken effect in `pods`."""
    assert VALUES_FILE.count(mistake.right) == 1
    apply(release, image, VALUES_FILE.replace(mistake.right, mistake.wrong))
    if symptom := mistake.symptom:
        eventually(
            lambda: all(symptom in release.kubectl("describe", "pod", pod) for pod in pods),
            symptom,
            timeouts.RECOVERY_S,
            every_s=2,
        )
    else:
        release.wait_rolled_out()
        release.wait_settled()
        with pytest.raises(Unanswered):
            responders(release)


def is_an_agent_starting(release: Release) -> bool:
    statuses = (each for pod in MEMBERS for each in release.get("pod", pod)["status"].get("containerStatuses", ()))
    return any(each["name"] == "agent" and "running" in each["state"] and not each["ready"] for each in statuses)


def advised_deletions(release: Release) -> list[str]:
    """Return the `kubectl delete` commands in the text that `raftq doctor` prints."""
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", release.namespace, "doctor"]
    own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
    done = processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)
    print(done.stdout, done.stderr)
    assert not re.search(r"Traceback|AGENTS_NAMESPACE|\bPOD\b", done.stdout + done.stderr)
    return re.findall(r"(?m)^ +(kubectl .* delete .*)$", done.stdout)


def correct(release: Release, image: Image) -> str:
    """Apply the corrected file, and wait for traffic at the leader. Return what was needed for that."""
    apply(release, image, VALUES_FILE)
    commands: list[str] = []

    def is_rolled_out() -> bool:
        with suppress(CommandFailed):
            return bool(release.kubectl("rollout", "status", f"statefulset/{NAME}", "--timeout=20s"))
        for command in advised_deletions(release):
            commands.append(command)
            assert len(commands) == 1
            run("bash", "-ec", command)
        return False

    def reaches_leader() -> bool:
        leader = release.settled()
        return leader is not None and responders(release) == {leader.name}

    eventually(is_rolled_out, "the rollout of the correction", timeouts.INSTALL_S)
    eventually(reaches_leader, "traffic at the leader", every_s=0.5)
    return f"needed {commands[0]}" if commands else "needed no command"


@pytest.mark.parametrize("name", MISTAKES)
def test_first_installation_can_be_corrected(access: Access, image: Image, figures: list[str], name: str) -> None:
    with empty_release(access) as release:
        make(MISTAKES[name], release, image, MEMBERS)
        # To protect the quorum, the chart may reject an upgrade while only two of the three agents are ready.
        eventually(lambda: not is_an_agent_starting(release), "the running agents to become ready", every_s=1)
        figures.append(f"a wrong {name} in a first installation {correct(release, image)}")
        release.assert_routes_were_correct()


@pytest.mark.parametrize("name", MISTAKES)
def test_running_installation_can_be_corrected(release: Release, image: Image, figures: list[str], name: str) -> None:
    make(MISTAKES[name], release, image, MEMBERS[-1:])
    figures.append(f"a wrong {name} in a running installation {correct(release, image)}")
