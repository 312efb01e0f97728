"""The wrapper is added to a Deployment, and removed again."""

import re
from copy import replace
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from raftq_k8s.cli.optional.adopt.agents_ca import ConfigMapKey
from raftq_k8s.cli.optional.adopt.injection import (
    RECORD,
    AdoptedProgram,
    AgentsInfo,
    InvalidRecord,
    add_wrapper,
    agents_of,
    election_of,
    find_container,
    read_record,
    remove_wrapper,
    wrapper_patch,
)
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.wrapper_options import Option, read_options
from raftq_k8s.release import VERSION
from tests.support.cli.listed_deployments import LIVENESS, container, deployment

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.2.0", "IfNotPresent")
ENTRYPOINT = {"command": None, "args": ["serve"]}
WEB = {"ports": [{"name": "web", "containerPort": 8080}]}
EXEC = {"exec": {"command": ["check"]}, "initialDelaySeconds": 20}
EVICTABLE = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"


def with_mount(path, **fields):
    mounted = container(volumeMounts=[{"name": "own", "mountPath": path}], **fields)
    return deployment(mounted, pod={"volumes": [{"name": "own", "secret": {"secretName": "own"}}]})


def with_annotation(name, value):
    return merge(deployment(), {"spec": {"template": {"metadata": {"annotations": {name: value}}}}})


KINDS = {
    "one container": (deployment(), AdoptedProgram("jobs")),
    "several": (deployment(container(), container("metrics")), AdoptedProgram("metrics")),
    "ENTRYPOINT": (deployment(container(**ENTRYPOINT)), AdoptedProgram("jobs", ("/start.sh", "serve"))),
    "another command": (deployment(container(args=["--fast"])), AdoptedProgram("jobs", ("/start.sh", "serve"))),
    "arguments": (deployment(container(args=["--fast"])), AdoptedProgram("jobs")),
    "probes": (deployment(container(livenessProbe=LIVENESS, readinessProbe=LIVENESS, **WEB)), AdoptedProgram("jobs")),
    "volume": (
        deployment(
            container(volumeMounts=[{"name": "data", "mountPath": "/data"}]), pod={"volumes": [{"name": "data"}]}
        ),
        AdoptedProgram("jobs"),
    ),
    "Recreate": (deployment(strategy={"type": "Recreate"}, minReadySeconds=9), AdoptedProgram("jobs")),
    "exec probes": (deployment(container(startupProbe=EXEC, readinessProbe=EXEC)), AdoptedProgram("jobs")),
    "short deadline": (deployment(progressDeadlineSeconds=20), AdoptedProgram("jobs")),
    "hostNetwork": (deployment(container(**WEB), pod={"hostNetwork": True}), AdoptedProgram("jobs")),
    "Docker secrets": (with_mount("/run/secrets"), AdoptedProgram("jobs")),
    "evictable": (with_annotation(EVICTABLE, "cache,tmp"), AdoptedProgram("jobs")),
}


def adopted(original, program):
    return add_wrapper(original, program, wrapper_patch(original, program, AGENTS))


@pytest.mark.parametrize("kind", KINDS)
def test_guard_can_be_taken_away_without_a_trace(kind):
    original, program = KINDS[kind]
    changed = adopted(original, program)
    assert election_of(changed["spec"]["template"]) == ("--election=jobs", "--server=raftq.raftq:7480")
    assert remove_wrapper(changed, read_record(changed)) == original


@pytest.mark.parametrize("kind", ["several", "probes"])
def test_kubernetes_knows_all_fields_of_the_guard(kind):
    kubernetes_validate.validate(adopted(*KINDS[kind]), "1.34", strict=True)


@pytest.mark.parametrize("kind", KINDS)
def test_adopted_container_has_only_the_wrappers_probe_and_starts_in_two_pods(kind):
    original, program = KINDS[kind]
    spec = adopted(original, program)["spec"]
    assert (spec["replicas"], spec["strategy"]["type"]) == (2, "RollingUpdate")
    wrapped_container = find_container({"spec": spec}, program.container)
    assert [probe for probe in wrapped_container if probe.endswith("Probe")] == ["readinessProbe"]
    assert wrapped_container["readinessProbe"]["httpGet"]["port"] == 7481
    assert spec.get("minReadySeconds") == original["spec"].get("minReadySeconds")
    assert wrapped_container["command"][:4] == ["/raftq/raftq", "run", "--election", "jobs"]


def test_command_follows_the_options_of_raftq_run():
    changed = adopted(*KINDS["probes"])
    probe = '{"httpGet":{"path":"/health","port":8080}}'
    assert find_container(changed, "jobs")["command"] == [
        *("/raftq/raftq", "run", "--election", "jobs", "--server", "http://raftq.raftq:7480"),
        *("--readiness-port", "7481", "--probes", f'{{"livenessProbe":{probe},"readinessProbe":{probe}}}'),
        *("--", "python3", "-u", "jobs.py"),
    ]
    assert find_container(adopted(*KINDS["arguments"]), "jobs")["args"] == ["--fast"]


def test_given_command_replaces_entrypoint_and_arguments():
    changed = find_container(adopted(*KINDS["ENTRYPOINT"]), "jobs")
    assert changed["command"][-3:] == ["--", "/start.sh", "serve"]
    assert "args" not in changed


def test_init_container_may_do_and_use_what_the_program_may():
    original, program = KINDS["one container"]
    (copy,) = adopted(original, program)["spec"]["template"]["spec"]["initContainers"]
    for field in ("resources", "securityContext"):
        assert copy[field] == find_container(original, "jobs")[field]
    assert (copy["image"], copy["imagePullPolicy"]) == (AGENTS.image, "IfNotPresent")


def test_program_has_as_much_time_to_stop_as_before():
    original = deployment(pod={"terminationGracePeriodSeconds": 300})
    command = find_container(adopted(original, AdoptedProgram("jobs")), "jobs")["command"]
    assert command[command.index("--stop-timeout") + 1] == "300"


def test_way_back_keeps_what_was_released_since():
    original, program = KINDS["probes"]
    changed = adopted(original, program)
    command = [*find_container(changed, "jobs")["command"], "--faster"]
    release = {
        "name": "jobs",
        "image": "example/jobs:2",
        "command": command,
        "startupProbe": {"tcpSocket": {"port": 1}},
    }
    changed = merge(changed, {"spec": {"template": {"spec": {"containers": [release]}}}})
    back = find_container(remove_wrapper(changed, read_record(changed)), "jobs")
    assert (back["image"], back["command"]) == ("example/jobs:2", ["python3", "-u", "jobs.py", "--faster"])
    assert (back["livenessProbe"], back["startupProbe"]) == (LIVENESS, {"tcpSocket": {"port": 1}})


def test_way_back_from_a_changed_entrypoint_keeps_the_change():
    original, program = KINDS["ENTRYPOINT"]
    changed = adopted(original, program)
    command = [*find_container(changed, "jobs")["command"], "--faster"]
    changed = merge(changed, {"spec": {"template": {"spec": {"containers": [{"name": "jobs", "command": command}]}}}})
    back = find_container(remove_wrapper(changed, read_record(changed)), "jobs")
    assert (back["command"], back.get("args")) == (["/start.sh", "serve", "--faster"], None)


def released(changed, **fields):
    return merge(changed, {"spec": {"template": {"spec": {"containers": [{"name": "jobs", **fields}]}}}})


def test_way_back_from_an_entrypoint_keeps_new_arguments():
    changed = released(adopted(*KINDS["ENTRYPOINT"]), args=["--faster"])
    back = find_container(remove_wrapper(changed, read_record(changed)), "jobs")
    assert (back["command"], back["args"]) == (["/start.sh", "serve"], ["--faster"])


def test_way_back_from_an_entrypoint_whose_file_was_applied_again():
    changed = released(adopted(*KINDS["ENTRYPOINT"]), args=["serve"])
    assert remove_wrapper(changed, read_record(changed)) == KINDS["ENTRYPOINT"][0]


def test_way_back_keeps_what_runs_without_the_wrapper():
    changed = released(adopted(*KINDS["another command"]), command=["python3", "next.py"], args=["--slow"])
    back = find_container(remove_wrapper(changed, read_record(changed)), "jobs")
    assert (back["command"], back["args"]) == (["python3", "next.py"], ["--slow"])


@pytest.mark.parametrize("last_of_command", ["--", "run"])
def test_way_back_from_a_command_written_as_arguments(last_of_command):
    changed = adopted(*KINDS["one container"])
    command = find_container(changed, "jobs")["command"]
    begin = command.index(last_of_command) + 1
    written = {"name": "jobs", "command": command[:begin], "args": command[begin:]}
    changed = merge(changed, {"spec": {"template": {"spec": {"containers": [written]}}}})
    assert remove_wrapper(changed, read_record(changed)) == KINDS["one container"][0]


def test_record_is_small_though_the_command_is_a_long_script():
    original = deployment(container(command=["python3", "-c", "x" * 200_000]))
    assert len(adopted(original, AdoptedProgram("jobs"))["metadata"]["annotations"][RECORD]) < 2000


def test_manual_has_the_same_manifest():
    page = (Path(__file__).parents[5] / "docs/optional/singletons.md").read_text()
    written = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)[0])
    jobs = {"name": "jobs", "image": "localhost/jobs:1", "command": ["python3", "-u", "jobs.py"]}
    pods = {"metadata": {"labels": {"app": "jobs"}}, "spec": {"containers": [jobs]}}
    spec = {"replicas": 1, "selector": {"matchLabels": {"app": "jobs"}}, "template": pods}
    plain = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "jobs"}, "spec": spec}
    ca = ConfigMapKey("raftq-ca").source
    agents = AgentsInfo("https://raftq.raftq.svc:7480", f"localhost/raftq:{VERSION}", ca=ca)
    assert merge(plain, wrapper_patch(plain, AdoptedProgram("jobs"), agents)) == written


def test_edited_record_is_named():
    changed = merge(deployment(), {"metadata": {"annotations": {RECORD: "{"}}})
    with pytest.raises(InvalidRecord, match=RECORD):
        read_record(changed)


@pytest.mark.parametrize(
    ("command", "election"),
    [
        (["python3", "run", "--", "x"], None),
        (["raftq", "run", "--election=a", "--server=b", "--", "--server", "c"], ("--election=a", "--server=b:7480")),
        (["/raftq/raftq", "run", "--server", "http://127.0.0.1:7480", "--", "x"], ("--server=127.0.0.1:7480",)),
    ],
)
def test_guard_is_known_by_its_election_and_agents(command, election):
    assert election_of(deployment(container(command=command))["spec"]["template"]) == election


def options_for(found, agents=AGENTS, chosen=()):
    patch = wrapper_patch(found, AdoptedProgram("jobs"), agents, chosen)
    return read_options(find_container(merge(found, patch), "jobs"))


def test_time_of_a_pre_stop_hook_is_subtracted_from_the_stop_timeout():
    found = deployment(container(lifecycle={"preStop": {"sleep": {"seconds": 5}}}))
    assert ("--stop-timeout", "25") in options_for(found)


@pytest.mark.parametrize(
    ("in_manifest", "chosen", "passed"),
    [("SIGQUIT", [], ["SIGQUIT"]), ("SIGTERM", [], []), ("SIGKILL", [], []), ("SIGQUIT", ["SIGINT"], ["SIGINT"])],
)
def test_stop_signal_of_the_container_is_passed_on(in_manifest, chosen, passed):
    found = deployment(container(lifecycle={"stopSignal": in_manifest}))
    options = options_for(found, chosen=[Option("--stop-signal", each) for each in chosen])
    assert [value for name, value in options if name == "--stop-signal"] == passed


def test_wrapper_without_room_for_its_port_gets_no_options_for_trials():
    original, program = KINDS["hostNetwork"]
    chosen = [Option("--readiness-port", "7481"), Option("--trial", "60")]
    changed = merge(original, wrapper_patch(original, program, AGENTS, chosen, has_room_for_port=False))
    assert [name for name, _ in read_options(find_container(changed, "jobs"))] == ["--election", "--server"]


def test_wrapper_without_room_for_its_port_gets_time_to_join_instead_of_a_readiness_probe():
    original, program = KINDS["probes"]
    changed = add_wrapper(original, program, wrapper_patch(original, program, AGENTS, has_room_for_port=False))
    assert [field for field in find_container(changed, "jobs") if field.endswith("Probe")] == []
    assert changed["spec"]["minReadySeconds"] == 5
    assert remove_wrapper(changed, read_record(changed)) == original


@pytest.mark.parametrize(
    ("strategy", "has_room", "limits"),
    [
        ({"type": "Recreate"}, True, (1, 0)),
        ({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": "100%"}}, True, (1, 0)),
        ({"type": "Recreate"}, False, (0, 1)),
        (deployment()["spec"]["strategy"], False, (0, 1)),
    ],
)
def test_rollout_keeps_an_old_pod_and_needs_a_third_only_if_it_fits(strategy, has_room, limits):
    original, program = deployment(strategy=strategy), AdoptedProgram("jobs")
    changed = add_wrapper(original, program, wrapper_patch(original, program, AGENTS, has_room_for_surge=has_room))
    rolling = changed["spec"]["strategy"]["rollingUpdate"]
    assert (rolling["maxSurge"], rolling["maxUnavailable"]) == limits
    assert remove_wrapper(changed, read_record(changed)) == original


@pytest.mark.parametrize(
    ("pod", "policy"),
    [
        ({"hostNetwork": True}, "ClusterFirstWithHostNet"),
        ({"hostNetwork": True, "dnsPolicy": "None"}, "None"),
        ({}, "ClusterFirst"),
    ],
)
def test_pod_on_the_host_network_resolves_the_agents(pod, policy):
    assert adopted(deployment(pod=pod), AdoptedProgram("jobs"))["spec"]["template"]["spec"]["dnsPolicy"] == policy


@pytest.mark.parametrize(
    ("path", "folder"),
    [
        ("/run/secrets", "/raftq-secrets"),
        ("/var/run/secrets/", "/raftq-secrets"),
        ("/var/run/secrets/raftq", "/raftq-secrets"),
        ("/run", "/raftq-secrets"),
        ("/run/secrets/other", "/var/run/secrets/raftq"),
        ("/var/run/secret", "/var/run/secrets/raftq"),
    ],
)
def test_token_and_ca_are_not_mounted_below_another_volume(path, folder):
    original = with_mount(path)
    changed = merge(original, wrapper_patch(original, AdoptedProgram("jobs"), replace(AGENTS, ca="PEM")))
    wrapped = find_container(changed, "jobs")
    assert {each["name"]: each["mountPath"] for each in wrapped["volumeMounts"]} == {
        "own": path,
        "raftq-run": "/raftq",
        "raftq": folder,
    }
    options = dict(read_options(wrapped))
    assert options.get("--token-file", "/var/run/secrets/raftq/token") == f"{folder}/token"
    assert options.get("--ca-file", "/var/run/secrets/raftq/ca.crt") == f"{folder}/ca.crt"


def test_files_that_the_users_variables_select_are_not_overridden():
    env = [{"name": name, "value": "/run/secrets/own"} for name in ("RAFTQ_TOKEN_FILE", "RAFTQ_CA_FILE")]
    options = dict(options_for(with_mount("/run/secrets", env=env), replace(AGENTS, ca="PEM")))
    assert options.keys() & {"--token-file", "--ca-file"} == set()


@pytest.mark.parametrize(("kind", "names"), [("one container", "raftq-run"), ("evictable", "cache,tmp,raftq-run")])
def test_wrappers_volume_does_not_block_the_cluster_autoscaler(kind, names):
    assert adopted(*KINDS[kind])["spec"]["template"]["metadata"]["annotations"] == {EVICTABLE: names}


def test_removal_keeps_a_volume_that_was_declared_evictable_since():
    later = {"spec": {"template": {"metadata": {"annotations": {EVICTABLE: "raftq-run,cache"}}}}}
    changed = merge(adopted(*KINDS["one container"]), later)
    assert remove_wrapper(changed, read_record(changed)) == with_annotation(EVICTABLE, "cache")


def test_removal_keeps_a_probe_that_was_changed_in_the_wrappers_option():
    changed = adopted(*KINDS["probes"])
    command = [word.replace("/health", "/$$(alive)", 1) for word in find_container(changed, "jobs")["command"]]
    back = find_container(remove_wrapper(released(changed, command=command), read_record(changed)), "jobs")
    assert back["livenessProbe"] == {"httpGet": {"path": "/$(alive)", "port": 8080}}
    assert back["readinessProbe"] == LIVENESS


def test_removal_keeps_a_readiness_probe_that_replaced_the_wrappers():
    changed = released(released(adopted(*KINDS["probes"]), readinessProbe=None), readinessProbe=EXEC)
    assert find_container(remove_wrapper(changed, read_record(changed)), "jobs")["readinessProbe"] == EXEC


def test_wrappers_probe_is_removed_after_an_apply_has_reverted_the_command():
    changed = released(adopted(*KINDS["one container"]), command=container()["command"])
    assert remove_wrapper(changed, read_record(changed)) == deployment()


@pytest.mark.parametrize(
    ("server", "is_same"),
    [
        ("https://raftq.raftq:7480", True),
        ("https://raftq.raftq.svc:7480/", True),
        (" HTTPS://Raftq.raftq.svc.cluster.local ", True),
        ("https://raftq.raftq:7481", False),
        ("https://raftq.other.svc:7480", False),
        ("https://raftq.raftq.svc.clusterset.local:7480", False),
        ("$(SERVER)/x", False),
    ],
)
def test_servers_are_compared_without_scheme_and_service_suffix(server, is_same):
    assert (agents_of(server) == agents_of(AGENTS.server)) == is_same


def test_namespace_named_svc_is_not_taken_for_the_suffix():
    assert agents_of("http://raftq.svc") != agents_of("http://raftq")
    assert agents_of("http://raftq.svc") == agents_of("https://raftq.svc.svc")
