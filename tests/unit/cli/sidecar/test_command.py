"""`raftq sidecar` as a command, and as a post-renderer of Helm 3 and Helm 4."""

import io
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.cli.sidecar import guard
from tests.support import processes
from tests.support.deploy.own_statefulset import FILTER_GUIDE, STORE, from_guide, store_chart
from tests.support.deploy.rendered_chart import environment, parse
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


@pytest.mark.parametrize(
    ("setting", "has_tls"),
    [("http_tls_only=on", True), ("http_tls_server_name=a.example", True), ("http_tls_cert=", False)],
)
def test_tls_settings_are_checked_together_with_those_of_the_generated_ca(sidecar, setting, has_tls):
    agent = parse(sidecar(STORE, "--no-proxy", "--set", setting)[1]).agent()
    assert any(each["name"] == "RAFTQ_HTTP_TLS_CERT" for each in agent["env"]) == has_tls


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
        (STORE.replace("replicas: 3", "replicas: 1e999"), (), 2, "wrong type"),
        (json.dumps(parse(STORE)[1]).replace(": 3", ": Infinity"), (), 2, "wrong type"),
        (STORE.replace("      containers:", "      containers: []\n      others:"), (), 2, "wrong type"),
        (STORE, ("--resources", "cpu=1"), 2, "limits.cpu"),
        (STORE, ("--resources", "limits.memory=1GB"), 2, "quantity"),
        (STORE, ("--resources", "limits.memory=256m"), 2, "at least 96Mi"),
        (STORE, ("--resources", "limits.cpu=10m"), 2, "requests.cpu=50m"),
        (STORE, ("--run-as", "0"), 2, "other than root"),
        (STORE, ("--run-as", "nobody"), 2, "openshift"),
        (STORE, ("--expire-keys", "order/=3600"), 2, "from 1s to 366d"),
        (STORE, ("--expire-keys", "a/=1h", "--expire-keys", "a/b/=1h"), 2, "overlap"),
        (STORE, ("--expire-keys", " "), 2, "omit the option"),
        (STORE, ("--expire-keys", "a/=1h", "--set", "expire_keys=b/=1h"), 2, "give all rules"),
        (STORE, ("--set", "expire_keys=order=1h"), 2, "must end with"),
    ],
    ids=range(27),
)
def test_refusal_is_one_line_and_prints_no_manifests(sidecar, text, words, code, cause):
    found, manifests, message = sidecar(text, *words)
    assert (found, manifests, message.count("\n")) == (code, "", 1)
    assert cause in message


def test_rules_for_expiring_keys_reach_the_agent_only_if_there_are_any(sidecar):
    words = ("--expire-keys=order/ = 60m, 1.=2d", "--expire-keys", "größe\"':=90s")
    manifests = sidecar(STORE, *words)[1]
    assert environment(parse(manifests).agent())["RAFTQ_EXPIRE_KEYS"] == "1.=2d,größe\"':=90s,order/=1h"
    assert sidecar(manifests, *words)[1] == manifests
    _, without, notes = sidecar(manifests)
    assert "RAFTQ_EXPIRE_KEYS" not in without
    assert "RAFTQ_EXPIRE_KEYS" in notes


def test_resources_and_ids_reach_the_agent(sidecar):
    words = ("--resources", "limits.cpu=1, limits.memory=1Gi", "--resources=requests.cpu=", "--run-as=7:8")
    agent = parse(sidecar(STORE, *words)[1]).agent()
    assert agent["resources"] == {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"memory": "96Mi"}}
    assert (agent["securityContext"]["runAsUser"], agent["securityContext"]["runAsGroup"]) == (7, 8)
    assert "runAsUser" not in parse(sidecar(STORE, "--run-as=OpenShift")[1]).agent()["securityContext"]


def test_only_helms_output_is_asked_for_the_guard_of_the_guide(sidecar):
    assert guard.ENTRY in from_guide("podLabels", FILTER_GUIDE)
    assert guard.ENTRY in sidecar(f"---\n# Source: files/templates/all.yaml\n{STORE}")[2]
    assert guard.ENTRY not in sidecar(STORE)[2]


def helm_template(helm, folder, manifests):
    """Return a command that renders the manifests with the options of the guide, and its environment."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    env = os.environ | {"HELM_DATA_HOME": str(folder), "HELM_PLUGINS": str(folder / "plugins"), "PATH": path}
    if processes.run([helm, "version", "--short"], capture_output=True, text=True).stdout.startswith("v4"):
        processes.run([helm, "plugin", "install", REPOSITORY / "deploy/helm/raftq-plugin"], check=True, env=env)
    words = from_guide("--post-renderer", FILTER_GUIDE).splitlines()[1].replace("IMAGE", "raftq:1").split()
    return [helm, "template", "store", store_chart(folder, manifests), *words], env


@pytest.mark.parametrize("helm", [pytest.param("helm3", marks=HELM_3.mark), pytest.param("helm", marks=HELM.mark)])
def test_options_of_the_guide_make_helm_add_the_agent(sidecar, helm, tmp_path):
    command, env = helm_template(helm, tmp_path, STORE)
    done = processes.run(command, capture_output=True, text=True, check=True, env=env)
    _, manifests, _ = sidecar(STORE)
    assert parse(done.stdout).names() == parse(manifests).names()
    assert parse(done.stdout).pod() == parse(manifests).pod()


def run_with_log(command, env, log):
    """Run Helm with a file as its standard error, or with a pipe if `log` is `None`."""
    if log is None:
        done = processes.run(command, capture_output=True, text=True, check=False, env=env)
        return done.returncode, done.stdout, done.stderr
    with log.open("w") as stream:
        done = processes.run(command, stdout=subprocess.PIPE, stderr=stream, text=True, check=False, env=env)
    return done.returncode, done.stdout, log.read_text()


@HELM.mark
@pytest.mark.parametrize("is_file", [False, True], ids=["pipe", "file"])
@pytest.mark.parametrize(
    ("text", "words", "cause"),
    [
        (STORE.replace("replicas: 3", "replicas: 2"), (), "replicas: 2"),
        (STORE, ("--post-renderer-args=--oops",), "--oops"),
    ],
    ids=["refusal", "usage"],
)
def test_helm_4_fails_and_its_log_has_the_cause(tmp_path, is_file, text, words, cause):
    command, env = helm_template("helm", tmp_path, text)
    code, manifests, log = run_with_log([*command, *words], env, tmp_path / "log" if is_file else None)
    assert (code, manifests) == (1, "")
    assert cause in log


@HELM.mark
@pytest.mark.parametrize("is_file", [False, True], ids=["pipe", "file"])
def test_log_of_helm_4_has_the_notes_and_the_release_does_not(sidecar, tmp_path, is_file):
    command, env = helm_template("helm", tmp_path, STORE)
    code, manifests, log = run_with_log(command, env, tmp_path / "log" if is_file else None)
    assert (code, parse(manifests).names()) == (0, parse(sidecar(STORE)[1]).names())
    assert all(words in log for words in ("PodDisruptionBudget", "raftq.io/sidecar", "store-leader"))
    assert ("unknown hooks" in log) == (is_file or sys.platform != "linux")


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
