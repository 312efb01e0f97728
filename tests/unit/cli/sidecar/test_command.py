"""`raftq sidecar` as a command, and as a post-renderer of Helm 3 and Helm 4."""

import io
import json
import os
import shlex
import sys
from pathlib import Path

import pytest

from raftq_k8s.cli.app import run
from tests.support import processes
from tests.support.deploy.own_statefulset import FILTER_GUIDE, STORE, from_guide, store_chart
from tests.support.deploy.rendered_chart import parse
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM, HELM_3


@pytest.fixture
def sidecar(capsys, monkeypatch):
    def with_input(text, *words):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        return run(["sidecar", "--image=raftq:1", *map(str, words)]), *capsys.readouterr()

    return with_input


def test_files_and_standard_input_give_the_same_manifests_and_the_notes_go_to_standard_error(sidecar, tmp_path):
    service, statefulset = STORE.split("---\n")
    (tmp_path / "service.yaml").write_text(service, encoding="utf-8-sig", newline="\r\n")
    code, manifests, notes = sidecar(STORE)
    assert sidecar(statefulset, tmp_path / "service.yaml", "-") == (code, manifests, notes)
    assert (code, parse(manifests).agent()["image"]) == (0, "raftq:1")
    assert "store-leader" in notes
    assert sidecar(manifests)[:2] == (0, manifests)
    assert json.loads(sidecar(STORE, "--json")[1])["items"] == list(parse(manifests))


def test_options_omit_the_proxy_and_the_direct_route(sidecar):
    def parts(*words):
        objects = parse(sidecar(STORE, *words)[1])
        return {name for _, name in objects.names()} | {each["name"] for each in objects.pod()["spec"]["containers"]}

    assert parts() - parts("--no-proxy") == {"raftq-proxy"}
    assert parts() - parts("--no-direct-route") == {"store-leader-direct", "store-bridge"}


def test_settings_and_labels_are_accepted_as_people_type_them(sidecar):
    words = ("--set", "RAFTQ_LOG_LEVEL= DEBUG", "--set", "label-hold-s=0", "--monitoring-label", "release = 1.10")
    objects = parse(sidecar(STORE, *words)[1])
    settings = {each["name"]: each.get("value") for each in objects.agent()["env"]}
    assert (settings["RAFTQ_LOG_LEVEL"], float(settings["RAFTQ_LABEL_HOLD_S"])) == ("debug", 0)
    assert objects.one("PodMonitor")["metadata"]["labels"]["release"] == "1.10"


@pytest.mark.parametrize(
    ("text", "words", "code", "cause"),
    [
        (STORE.replace("replicas: 3", "replicas: 2"), (), 1, "replicas: 2"),
        ("", (), 1, "no StatefulSet"),
        (STORE.replace("  template:", "  templet:"), (), 2, "lacks the field 'template'"),
        (STORE.replace("replicas: 3", "replicas: three"), (), 2, "wrong type"),
        ("a: b: c", (), 2, "standard input: line 1"),
        (STORE, ("missing.yaml",), 2, "missing.yaml: No such file"),
        (STORE, ("--image", "my image"), 2, "--image"),
        (STORE, ("--set", "log_levl=debug"), 2, "did you mean log_level"),
        (STORE, ("--set", "log_level=loud"), 2, "one of debug"),
        (STORE, ("--set", "raft_port=1"), 2, "chooses the setting raft_port"),
        (STORE, ("--set", "label_key=a/b/c"), 2, "label_key"),
        (STORE, ("--set", "log_level"), 2, "NAME=VALUE"),
        (STORE, ("--api-server", "kubernetes:443"), 2, "IP address"),
    ],
    ids=range(13),
)
def test_refusal_is_one_line_and_prints_no_manifests(sidecar, text, words, code, cause):
    found, manifests, message = sidecar(text, *words)
    assert (found, manifests, message.count("\n")) == (code, "", 1)
    assert cause in message


@pytest.mark.parametrize("helm", [pytest.param("helm3", marks=HELM_3.mark), pytest.param("helm", marks=HELM.mark)])
def test_options_of_the_guide_make_helm_add_the_agent(sidecar, helm, tmp_path):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    plugins = {"HELM_DATA_HOME": str(tmp_path), "HELM_PLUGINS": str(tmp_path / "plugins")}
    options = {"env": os.environ | plugins | {"PATH": path}, "cwd": REPOSITORY}
    if processes.run([helm, "version", "--short"], capture_output=True, text=True).stdout.startswith("v4"):
        processes.run([helm, "plugin", "install", "deploy/helm/raftq-plugin"], check=True, **options)
    words = from_guide("--post-renderer", FILTER_GUIDE).splitlines()[1].replace("IMAGE", "raftq:1").split()
    command = [helm, "template", "store", store_chart(tmp_path, STORE), *words]
    done = processes.run(command, capture_output=True, text=True, check=True, **options)
    _, manifests, _ = sidecar(STORE)
    assert parse(done.stdout).names() == parse(manifests).names()
    assert parse(done.stdout).pod() == parse(manifests).pod()


@HELM.mark
def test_printed_command_renders_the_alerts_with_the_labels_of_the_pod_monitor(sidecar):
    labels = {"release": "1", "example.org/team": "shop"}
    _, manifests, notes = sidecar(STORE, *(f"--monitoring-label={key}={value}" for key, value in labels.items()))
    [command] = (line for line in notes.replace("\\\n", "").splitlines() if " template " in line)
    words = shlex.split(command.replace("AGENTS_NAMESPACE", "shop"))
    rendered = parse(processes.run(words, cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout)
    assert {kind for kind, _ in rendered.names()} == {"PrometheusRule", "ConfigMap"}
    for each in (parse(manifests).one("PodMonitor"), rendered.one("PrometheusRule", "store")):
        assert each["metadata"]["labels"].items() >= labels.items()
