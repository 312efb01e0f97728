"""The guard around a program, and the way back."""

import re
from pathlib import Path

import kubernetes_validate
import pytest
import yaml
from msgspec.structs import replace

from raftq_k8s.cli.adopt.injection import (
    RECORD,
    AdoptedProgram,
    AgentsInfo,
    InvalidRecord,
    add_wrapper,
    agents_of,
    election_of,
    find_container,
    health_check,
    read_record,
    remove_wrapper,
    wrapper_patch,
)
from raftq_k8s.cli.adopt.patches import merge
from raftq_k8s.cli.common.wrapper_options import Option, read_options
from raftq_k8s.release import VERSION
from raftq_k8s.run.program_health import parse_health_check
from tests.support.cli.listed_deployments import LIVENESS, container, deployment

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.2.0", "IfNotPresent")
ENTRYPOINT = {"command": None, "args": ["serve"]}
WEB = {"ports": [{"name": "web", "containerPort": 8080}]}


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
def test_guarded_container_answers_no_probe_and_starts_in_two_pods(kind):
    original, program = KINDS[kind]
    spec = adopted(original, program)["spec"]
    assert (spec["replicas"], spec["strategy"]["type"]) == (2, "RollingUpdate")
    wrapped_container = find_container({"spec": spec}, program.container)
    assert [probe for probe in wrapped_container if probe.endswith("Probe")] == []
    assert wrapped_container["command"][:4] == ["/raftq/raftq", "run", "--election", "jobs"]


def test_command_follows_the_options_of_raftq_run():
    changed = adopted(*KINDS["probes"])
    assert find_container(changed, "jobs")["command"] == [
        *("/raftq/raftq", "run", "--election", "jobs", "--server", "http://raftq.raftq:7480"),
        *("--health-check", "http://localhost:8080/health", "--", "python3", "-u", "jobs.py"),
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
    page = (Path(__file__).parents[4] / "docs" / "singletons.md").read_text()
    written = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)[0])
    jobs = {"name": "jobs", "image": "localhost/jobs:1", "command": ["python3", "-u", "jobs.py"]}
    pods = {"metadata": {"labels": {"app": "jobs"}}, "spec": {"containers": [jobs]}}
    spec = {"replicas": 1, "selector": {"matchLabels": {"app": "jobs"}}, "template": pods}
    plain = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "jobs"}, "spec": spec}
    agents = AgentsInfo("http://raftq.raftq:7480", f"localhost/raftq:{VERSION}")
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


@pytest.mark.parametrize(
    ("probe", "target"),
    [
        (LIVENESS, "http://localhost:8080/health"),
        ({"httpGet": {"path": "/", "port": 81}}, "http://localhost:81/"),
        ({"httpGet": {"path": "/", "port": 81, "scheme": "HTTPS"}}, "https://localhost:81/"),
        ({"httpGet": {"port": 81, "httpHeaders": [{"name": "Host", "value": "shop"}]}}, "localhost:81"),
        ({"tcpSocket": {"port": "web"}}, "localhost:8080"),
        ({"grpc": {"port": 81, "service": ""}}, "localhost:81"),
        ({"httpGet": {"port": 81, "host": "example.org"}}, None),
        ({"httpGet": {"port": "unknown"}}, None),
        ({"exec": {"command": ["true"]}}, None),
        (None, None),
    ],
)
def test_liveness_probe_becomes_a_health_check(probe, target):
    assert health_check(container(livenessProbe=probe, **WEB)) == target
    if target is not None:
        parse_health_check(target)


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


def test_outdated_wrapper_gets_no_option_that_it_would_reject():
    probe = {"httpGet": {"port": 81, "scheme": "HTTPS"}}
    found = deployment(container(lifecycle={"stopSignal": "SIGQUIT"}, livenessProbe=probe))
    assert options_for(found, replace(AGENTS, is_outdated=True))[2:] == [("--health-check", "localhost:81")]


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
