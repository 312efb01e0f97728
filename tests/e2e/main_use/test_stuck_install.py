"""`helm install` that does not end: `raftq doctor` names the cause, and the steps that it prints cure it."""

import json
import os
import sys
from pathlib import Path

import pytest
import yaml

from tests.support import processes, timeouts
from tests.support.cli.stuck_objects import advised_steps, advised_values
from tests.support.cluster.cluster_access import CHART, Access, Image, helm, kubectl, run
from tests.support.cluster.raftq_release import NAME, namespace
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

Finding = dict[str, str]


def install(place: str, image: Image, *values: str) -> None:
    """Without waiting for the pods."""
    helm("install", NAME, CHART, "--namespace", place, *image.settings, *values)


def diagnose(place: str, check: str, expected: str) -> Finding:
    """Wait until the only finding is of this check and names this value, and return it."""

    def find() -> Finding | None:
        command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", place, "doctor", "--json"]
        own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
        done = processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)
        print(done.stdout, done.stderr)
        findings: list[Finding] = json.loads(done.stdout)["findings"]
        is_only = len(findings) == done.returncode == 1
        return findings[0] if is_only and findings[0]["check"] == check and expected in findings[0]["found"] else None

    return eventually(find, f"a finding with {expected!r}", every_s=1)


def cure(place: str, finding: Finding, folder: Path, **choices: str) -> None:
    """Follow the advice with a values file, and with these words in the place of those in capitals."""
    advice = finding["advice"]
    for word, choice in choices.items():
        advice = advice.replace(word, choice)
    values = yaml.safe_load(helm("get", "values", NAME, "--namespace", place, "--output", "yaml"))
    for key, value in advised_values(advice).items():
        values[key] = values.get(key, {}) | value if isinstance(value, dict) else value
    (folder / "values.yaml").write_text(yaml.safe_dump(values))
    upgrade = ("upgrade", "--install", NAME, CHART, "--namespace", place, "--values", folder / "values.yaml")
    for step in advised_steps(advice):
        if step.startswith("upgrade"):
            helm(*upgrade, *(["--wait"] if step == "upgrade" else []))
        else:
            run("bash", "-ec", step)
    kubectl("--namespace", place, "rollout", "status", f"statefulset/{NAME}", f"--timeout={timeouts.RECOVERY_S:g}s")


def test_wrong_tag_is_named_and_replaced(access: Access, image: Image, tmp_path: Path) -> None:
    with namespace("wrong-tag") as place:
        install(place, Image(image.repository, "missing", ""))
        finding = diagnose(place, "image", f"{image.repository}:missing")
        assert f"{NAME}-" in finding["found"]  # the pods that have tried it by now
        cure(place, finding, tmp_path, REPOSITORY=image.repository, TAG=image.tag)


def test_unknown_storage_class_is_named_and_replaced(access: Access, image: Image, tmp_path: Path) -> None:
    classes = json.loads(kubectl("get", "storageclasses", "--output=json"))["items"]
    with namespace("wrong-class") as place:
        install(place, image, "--set", "persistence.storageClass=no-such-class")
        finding = diagnose(place, "volume", "no-such-class")
        cure(place, finding, tmp_path, CLASS=classes[0]["metadata"]["name"])


def test_quota_that_allows_no_pod_is_named(access: Access, image: Image) -> None:
    with namespace("quota") as place:
        kubectl("--namespace", place, "create", "quota", "no-pods", "--hard=pods=0")
        install(place, image)
        diagnose(place, "pods", "no-pods")
