"""`make deploy` with stand-ins for every program that it calls. `test_first_steps.py` runs it on a real cluster."""

import json
import os
import sys
from io import StringIO
from pathlib import Path

import pytest
import yaml

from deploy.commands import Refused
from deploy.install import helm_release
from deploy.install.__main__ import deploy
from deploy.install.options import Options
from deploy.install.preflight import plan_installation
from raftq_k8s.release import VERSION

IMAGE_ID = "0123456789ab"
REMOTE = "registry.example.org/raftq"
SERVER = "https://127.0.0.1:6443"
NAMES = [f"localhost/raftq:{VERSION}-{IMAGE_ID}", f"localhost/raftq:{VERSION}"]
ANSWERS = {
    "docker": {"build*": f'while [ "$1" != --iidfile ]; do shift; done; printf sha256:{IMAGE_ID}cdef > "$2"'},
    "kind": {"get kubeconfig*": f'[ "$4" = dev ] && echo "server: {SERVER}"'},
    "k3d": {"kubeconfig get*": f'[ "$3" = dev ] && echo "server: {SERVER}"'},
    "minikube": {"image ls*": f"echo docker.io/{NAMES[0]}; echo {NAMES[1]}"},
    "helm": {"version*": "echo v4.2.0+g3e5ed4b", "get values*": 'printf %s "$VALUES"', "history*": "exit 1"},
    "kubectl": {
        "config view*": 'printf %s "$KUBECONFIG_JSON"',
        "*get nodes*": 'printf %s "$NODES"',
        "*get statefulset*": 'printf %s "$STATEFULSET"',
        "*get pods*json": 'printf %s "$PODS"',
        "*get pods*": "echo raftq-0 leader",
    },
}
VALUES = {"fullnameOverride": "", "roleLabel": "role", "service": {"port": 7480}}
SPEC = {
    "replicas": 3,
    "updateStrategy": {"type": "RollingUpdate"},
    "selector": {"matchLabels": {"app.kubernetes.io/instance": "raftq"}},
}
STATEFULSET = {
    "metadata": {"generation": 2},
    "spec": SPEC,
    "status": {"observedGeneration": 2, "updateRevision": "new"},
}


def pod(name, revision, state):
    labels = {"role": "leader", "controller-revision-hash": revision}
    containers = [{"name": "web", "state": {"running": {}}}, {"name": "agent", "state": {state: {}}}]
    return {"metadata": {"name": name, "labels": labels}, "status": {"containerStatuses": containers} if state else {}}


class Machine:
    """A PATH with nothing but stand-ins, which record their arguments."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._folder, self._monkeypatch = folder, monkeypatch
        (folder / "calls").touch()
        for program in ANSWERS:
            self.install(program)
        variables = {"PATH": str(folder), "VALUES": json.dumps(VALUES), "STATEFULSET": json.dumps(STATEFULSET)}
        variables |= {"PODS": json.dumps({"items": [pod("raftq-0", "new", "running")]})}
        variables |= {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}  # so that it is removed after the test
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        self.use_context("kind-dev")
        self.use_nodes("containerd")
        self.type(None)

    def install(self, program, answers=None, like=None):
        """`answers`: shell commands by the pattern of the arguments. They take precedence over the usual ones."""
        cases = [*(answers or {}).items(), *ANSWERS[like or program].items()]
        lines = [f"{pattern.replace(' ', chr(92) + ' ')}) {command} ;;" for pattern, command in cases]
        script = ["#!/bin/sh", f'echo "{program} $*" >> "{self._folder}/calls"', 'case "$*" in', *lines, "esac", ""]
        (self._folder / program).write_text("\n".join(script))
        (self._folder / program).chmod(0o755)

    def remove(self, program):
        (self._folder / program).unlink()

    def use_context(self, name, server=SERVER, **fields):
        kubeconfig = {
            "current-context": name,
            "contexts": [{"name": name, "context": {"cluster": "c", **fields}}] if name else None,
            "clusters": [{"name": "c", "cluster": {"server": server}}],
        }
        self._monkeypatch.setenv("KUBECONFIG_JSON", json.dumps(kubeconfig))

    def type(self, text):
        """Type this into the terminal. With `None` there is no terminal."""
        stdin = StringIO(text or "")
        stdin.isatty = lambda: text is not None
        self._monkeypatch.setattr(sys, "stdin", stdin)

    def use_nodes(self, *runtimes):
        infos = [{"architecture": "arm64", "containerRuntimeVersion": f"{each}://1"} for each in runtimes]
        nodes = [{"metadata": {"name": "node"}, "status": {"nodeInfo": info}} for info in infos]
        self._monkeypatch.setenv("NODES", json.dumps({"items": nodes}))

    def calls(self, beginning="", dry_runs=False):
        lines = (self._folder / "calls").read_text().splitlines()
        return [line for line in lines if line.startswith(beginning) and (dry_runs or "--dry-run" not in line)]

    def assert_nothing_was_changed(self):
        assert [call for call in self.calls() if {"build", "push", "load", "import", "upgrade"} & {*call.split()}] == []


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


def make_deploy(**variables):
    deploy(Options.read(variables))


MINIKUBE_PROFILE = {"extensions": [{"name": "context_info", "extension": {"provider": "minikube.sigs.k8s.io"}}]}


@pytest.mark.parametrize(
    ("context", "fields", "command", "target"),
    [
        ("kind-dev", {}, "kind load image-archive", "--name dev"),
        ("k3d-dev", {}, "k3d image import", "--mode direct --cluster dev"),
        ("minikube", {}, "minikube image load", "--profile minikube"),
        ("second", MINIKUBE_PROFILE, "minikube image load", "--profile second"),
    ],
)
def test_image_is_loaded_into_a_local_cluster_without_a_question(machine, context, fields, command, target):
    machine.use_context(context, **fields)
    make_deploy()
    [(archive, *names)] = [call.split()[3:] for call in machine.calls("docker save")]
    assert names == NAMES
    assert machine.calls(command) == [f"{command} {archive} {target}"]
    assert machine.calls("docker push") == []


def test_empty_keys_of_the_values_file_mean_their_defaults(machine, monkeypatch, capsys):
    make_deploy()
    expected = capsys.readouterr().out.partition("raftq-0 leader")[2]
    monkeypatch.setenv("VALUES", "{}")
    make_deploy()
    assert capsys.readouterr().out.endswith(expected)


def test_chart_gets_the_unique_tag_and_keeps_earlier_values(machine, capsys):
    make_deploy(NAMESPACE="shop", ARGS="--set profile=steady")
    [upgrade] = machine.calls("helm upgrade")
    assert " --install --reset-then-reuse-values --create-namespace --set profile=steady " in upgrade
    assert upgrade.endswith(f"image.repository=localhost/raftq,image.tag={VERSION}-{IMAGE_ID},image.digest=")
    printed = capsys.readouterr().out
    assert all(named in printed.splitlines()[0] for named in ("kind-dev", SERVER))
    assert "raftq-0 leader" in printed
    assert (
        "kubectl --context kind-dev --namespace shop delete pod --selector app.kubernetes.io/instance=raftq,role=leader"
        in printed
    )


def last_paragraph(capsys):
    return capsys.readouterr().out.rpartition("\n\n")[2]


IMAGE_VALUES = {"repository": "localhost/raftq", "tag": f"{VERSION}-{IMAGE_ID}"}


def test_output_ends_with_the_lines_for_the_values_file(machine, capsys):
    make_deploy()
    assert last_paragraph(capsys) == f'image:\n  repository: localhost/raftq\n  tag: "{VERSION}-{IMAGE_ID}"\n'


@pytest.mark.parametrize(("program", "failing"), [("helm", "upgrade*"), ("kubectl", "*rollout status*")])
def test_lines_for_the_values_file_are_printed_after_a_failure(machine, capsys, monkeypatch, program, failing):
    machine.install(program, {failing: "exit 1"})
    monkeypatch.setattr(helm_release.sys, "executable", "/bin/true")
    with pytest.raises(Refused):
        make_deploy()
    assert yaml.safe_load(last_paragraph(capsys)) == {"image": IMAGE_VALUES}


def test_lines_for_the_values_file_include_what_make_deploy_has_chosen(machine, capsys, monkeypatch):
    def plan(*arguments):
        return plan_installation(*arguments).with_value("directRoute.enabled=false").with_notice("It is off.")

    monkeypatch.setattr("deploy.install.__main__.plan_installation", plan)
    make_deploy()
    assert yaml.safe_load(last_paragraph(capsys)) == {"image": IMAGE_VALUES, "directRoute": {"enabled": False}}


def test_lines_for_the_values_file_clear_a_digest_that_would_override_the_tag(machine, capsys, monkeypatch):
    monkeypatch.setenv("VALUES", json.dumps(VALUES | {"image": {"digest": "sha256:5eed"}}))
    make_deploy()
    assert yaml.safe_load(last_paragraph(capsys)) == {"image": IMAGE_VALUES | {"digest": ""}}


@pytest.mark.parametrize("options", ["", "--set profile=steady"])
def test_user_is_told_to_keep_the_values_of_args(machine, capsys, options):
    make_deploy(ARGS=options)
    assert ("ARGS" in capsys.readouterr().out) == bool(options)


def test_every_request_goes_to_the_context_that_was_shown(machine):
    make_deploy()
    requests = [
        call for call in machine.calls(dry_runs=True) if call.startswith(("kubectl", "helm upgrade", "helm get"))
    ]
    assert [call for call in requests if "context kind-dev " not in call] == ["kubectl config view --output json"]


def test_existing_namespace_is_not_created(machine):
    machine.install("kubectl", {"*get namespace*": "echo namespace/raftq"})
    make_deploy()
    assert "--create-namespace" not in machine.calls("helm upgrade")[0]


def test_image_in_a_registry_is_pushed_even_for_a_local_cluster(machine):
    make_deploy(IMAGE=REMOTE, PLAIN_HTTP="1", YES="1")
    assert machine.calls("docker push") == [f"docker push {REMOTE}:{VERSION}{end}" for end in (f"-{IMAGE_ID}", "")]
    assert machine.calls("kind load") == []


@pytest.mark.parametrize(
    ("builder", "save"),
    [
        ("podman", "save --output {archive} {unique} {name}"),
        ("buildah", "push --quiet {name} docker-archive:{archive}:{name}"),
    ],
)
def test_other_builders_are_used_if_docker_does_not_work(machine, builder, save):
    machine.install("docker", {"info": "exit 1"})
    machine.install(builder, like="docker")
    make_deploy(BUILD_ARGS="--no-cache")
    make_deploy(IMAGE=f"{REMOTE}:1", PLAIN_HTTP="1", YES="1")
    assert " --no-cache " in machine.calls(f"{builder} build")[0]
    archive, name = machine.calls("kind load")[-1].split()[3], f"localhost/raftq:{VERSION}"
    assert f"{builder} {save.format(archive=archive, unique=NAMES[0], name=name)}" in machine.calls()
    assert machine.calls(f"{builder} push")[-1] == f"{builder} push --tls-verify=false {REMOTE}:1"


@pytest.mark.parametrize("context", ["production", "kind-dev"])
@pytest.mark.parametrize("typed", [None, "", "\n", "n\n", "yesterday\n"])
def test_registry_and_cluster_are_not_touched_without_confirmation(machine, context, typed, snapshot):
    machine.use_context(context)
    machine.type(typed)
    with pytest.raises(Refused, match="YES=1" if typed is None else None) as refused:
        make_deploy(IMAGE=REMOTE, YES="no")
    if typed is not None:
        snapshot(str(refused.value))
    machine.assert_nothing_was_changed()


@pytest.mark.parametrize(("typed", "yes"), [("y\n", ""), (" YES \r\n", ""), (None, "1")])
def test_other_cluster_is_deployed_to_after_confirmation(machine, typed, yes):
    machine.use_context("production")
    machine.type(typed)
    make_deploy(IMAGE=REMOTE, YES=yes)
    assert len(machine.calls("helm upgrade")) == 1


@pytest.mark.parametrize(
    ("arrange", "named"),
    [
        (lambda machine: machine.remove("kubectl"), "kubectl"),
        (lambda machine: machine.remove("helm"), "helm"),
        (lambda machine: machine.remove("kind"), "kind"),
        (lambda machine: machine.remove("docker"), "buildah"),
        (lambda machine: machine.install("helm", {"version*": "echo v3.13.3+gc8b9489"}), "3.14"),
        (lambda machine: machine.use_context(""), "kind create cluster"),
        (lambda machine: machine.use_context("production"), "production"),
        (lambda machine: machine.use_context("kind-gone"), "gone"),
        (lambda machine: machine.use_context("k3d-gone"), "gone"),
        (lambda machine: machine.use_context("kind-dev", "https://api.example.org"), "api.example.org"),
        (lambda machine: machine.install("kubectl", {"config*": "echo bad yaml >&2; exit 1"}), "KUBECONFIG"),
        (
            lambda machine: machine.install("kubectl", {"*--raw*": "echo noise >&2; echo refused >&2; exit 1"}),
            "use-context",
        ),
    ],
)
def test_missing_prerequisite_gets_one_sentence_before_anything_is_built(machine, arrange, named, snapshot):
    arrange(machine)
    with pytest.raises(Refused) as refused:
        make_deploy(YES="1")
    assert named in str(refused.value)
    assert "\n" not in str(refused.value)
    snapshot(str(refused.value), {VERSION: "VERSION"})
    machine.assert_nothing_was_changed()


@pytest.mark.parametrize("step", ["build", "push"])
def test_chart_is_not_applied_if_the_image_fails(machine, step, snapshot):
    machine.install("docker", {f"{step}*": "exit 1"})
    with pytest.raises(Refused, match="docker") as refused:
        make_deploy(IMAGE=REMOTE, YES="1")
    snapshot(str(refused.value))
    assert machine.calls("helm upgrade") == []


def test_only_outdated_pods_without_a_running_agent_are_replaced(machine, monkeypatch):
    states = [("old", "running"), ("old", "waiting"), ("old", ""), ("new", "waiting")]
    pods = [pod(f"raftq-{ordinal}", *state) for ordinal, state in enumerate(states)]
    monkeypatch.setenv("PODS", json.dumps({"items": pods}))
    make_deploy()
    [deleted] = [call for call in machine.calls() if " delete " in call]
    assert " delete pod raftq-1 raftq-2 --" in deleted


@pytest.mark.parametrize(("can_i", "is_advised"), [("exit 1", True), ("true", False)])
def test_administrator_of_a_namespace_is_told_which_value_to_set(machine, can_i, is_advised):
    machine.install("helm", {"upgrade*": "exit 1"})
    machine.install("kubectl", {"*can-i*": can_i})
    with pytest.raises(Refused) as refused:
        make_deploy()
    assert ("directRoute.enabled=false" in str(refused.value)) == is_advised


@pytest.fixture
def node_proxies(machine, monkeypatch):
    monkeypatch.setenv("VALUES", json.dumps(VALUES | {"nodeProxy": {"enabled": True}}))


@pytest.mark.usefixtures("node_proxies")
@pytest.mark.parametrize(
    ("strategy", "has_daemon_set", "awaited"),
    [
        ("RollingUpdate", True, ["statefulset/raftq", "daemonset/raftq-node-proxy"]),
        ("OnDelete", True, ["daemonset/raftq-node-proxy"]),
        ("RollingUpdate", False, ["statefulset/raftq"]),
    ],
)
def test_node_proxies_are_awaited_if_they_exist(machine, monkeypatch, strategy, has_daemon_set, awaited):
    monkeypatch.setenv("STATEFULSET", json.dumps(STATEFULSET | {"spec": SPEC | {"updateStrategy": {"type": strategy}}}))
    machine.install("kubectl", {"*get daemonset*": "echo found" if has_daemon_set else "true"})
    make_deploy()
    assert [call.split()[-2] for call in machine.calls("kubectl") if "rollout status" in call] == awaited


@pytest.mark.usefixtures("node_proxies")
def test_stuck_node_proxies_are_diagnosed_and_fail(machine, monkeypatch, tmp_path):
    machine.install("kubectl", {"*get daemonset*": "echo found", "*rollout status daemonset*": "exit 1"})
    machine.install("python", like="minikube")
    monkeypatch.setattr(helm_release.sys, "executable", os.fspath(tmp_path / "python"))
    with pytest.raises(Refused, match="daemonset/raftq-node-proxy"):
        make_deploy()
    assert [call.split()[-1] for call in machine.calls("python")] == ["doctor"]


def test_stuck_rollout_is_diagnosed_and_fails(machine, monkeypatch, tmp_path):
    machine.install("kubectl", {"*rollout status*": "exit 1"})
    machine.install("python", like="minikube")
    monkeypatch.setattr(helm_release.sys, "executable", os.fspath(tmp_path / "python"))
    doctor = "--context kind-dev --namespace raftq --release raftq doctor"
    with pytest.raises(Refused, match=doctor):
        make_deploy()
    assert machine.calls("python") == [f"python -m raftq_k8s.cli.main {doctor}"]


@pytest.mark.parametrize("context", ["docker-desktop", "orbstack", "colima", "colima-work", "rancher-desktop"])
def test_desktop_cluster_with_the_docker_engine_needs_no_registry(machine, context):
    machine.use_context(context)
    machine.use_nodes("docker")
    make_deploy()
    assert " --platform linux/arm64 " in machine.calls("docker build")[0]
    assert machine.calls(("docker save", "docker push")) == []
    assert len(machine.calls("helm upgrade")) == 1


@pytest.mark.parametrize(
    ("context", "builder", "runtimes"),
    [
        ("colima", "docker", ["containerd"]),
        ("colima", "docker", ["docker", "docker"]),
        ("colima", "podman", ["docker"]),
        ("production", "docker", ["docker"]),
    ],
)
def test_cluster_that_does_not_see_the_image_is_refused_with_the_switch(machine, context, builder, runtimes):
    machine.use_context(context)
    machine.use_nodes(*runtimes)
    machine.remove("docker")
    machine.install(builder, like="docker")
    with pytest.raises(Refused, match="LOAD=0"):
        make_deploy(YES="1")
    machine.assert_nothing_was_changed()


def test_default_cluster_of_docker_desktop_is_refused_with_kind_as_the_remedy(machine):
    machine.use_context("docker-desktop")
    machine.use_nodes("containerd")
    with pytest.raises(Refused, match="kind create cluster"):
        make_deploy()
    machine.assert_nothing_was_changed()


def test_docker_engine_of_another_product_gets_a_warning(machine, capsys):
    machine.use_context("colima")
    machine.use_nodes("docker")
    machine.install("docker", {"info*": "echo orbstack"})
    make_deploy()
    assert "docker context use" in capsys.readouterr().err


@pytest.mark.parametrize(("context", "yes"), [("kind-dev", ""), ("production", "1")])
def test_switch_skips_the_loading_step(machine, context, yes):
    machine.use_context(context)
    make_deploy(LOAD="0", YES=yes)
    assert machine.calls(("docker save", "docker push")) == []
    assert len(machine.calls("helm upgrade")) == 1


@pytest.mark.parametrize(("context", "load"), [("production", "0"), ("kind-dev", "0"), ("colima", "")])
def test_remote_cluster_needs_confirmation_even_without_a_push(machine, context, load):
    machine.use_context(context, "https://api.example.org")
    machine.use_nodes()
    with pytest.raises(Refused, match="YES=1"):
        make_deploy(LOAD=load)
    machine.assert_nothing_was_changed()


@pytest.mark.parametrize(
    ("context", "tool", "answers"),
    [("k3d-dev", "k3d", {"*direct*": "exit 1"}), ("minikube", "minikube", {"image ls*": f"echo {NAMES[1]}"})],
)
def test_chart_is_not_applied_if_the_image_did_not_arrive(machine, context, tool, answers):
    machine.use_context(context)
    machine.install(tool, answers)
    with pytest.raises(Refused, match=tool):
        make_deploy()
    assert machine.calls("helm upgrade") == []


def test_import_into_k3d_is_repeated_after_a_transient_failure(machine):
    machine.use_context("k3d-dev")
    machine.install("k3d", {"image*": '[ -e "$0.failed" ] || { : > "$0.failed"; exit 1; }'})
    make_deploy()
    assert len(machine.calls("k3d image import")) == 2


def test_hanging_import_into_k3d_is_given_up(machine, monkeypatch):
    monkeypatch.setattr("deploy.install.cluster._K3D_TIMEOUT_S", 0.05)
    machine.use_context("k3d-dev")
    machine.install("k3d", {"image*": "exec /bin/sleep 60"})
    with pytest.raises(Refused, match=r"k3d.* 0\.05 "):
        make_deploy()


def test_failed_dry_run_is_reported_before_the_build(machine):
    machine.install("kubectl", {"*get namespace*": "echo namespace/raftq"})
    machine.install("helm", {"upgrade*": "echo secrets is forbidden >&2; exit 1"})
    with pytest.raises(Refused, match="secrets is forbidden"):
        make_deploy()
    machine.assert_nothing_was_changed()


@pytest.mark.parametrize("values", ["-f -", "-f-", "--values=a.yaml,-", "--set-file key=/dev/stdin"])
def test_chart_is_not_judged_without_the_values_on_standard_input(machine, values):
    machine.install("kubectl", {"*get namespace*": "echo namespace/raftq"})
    machine.install("helm", {"*--dry-run*": "echo a value is missing >&2; exit 1"})
    make_deploy(ARGS=values)
    assert len(machine.calls("helm upgrade")) == 1
