"""An adopted Deployment gets TLS, a new CA, trials or another stop signal, and stays in its election."""

from copy import replace

import kubernetes_validate
import pytest
import yaml

from raftq_k8s.cli.optional.adopt.agents_ca import CA_ANNOTATION, ConfigMapKey
from raftq_k8s.cli.optional.adopt.decision import Choices, decide, decide_again, decide_removal, decide_update
from raftq_k8s.cli.optional.adopt.injection import (
    RECORD,
    AdoptedProgram,
    AgentsInfo,
    add_wrapper,
    election_of,
    find_container,
    with_record,
    wrapper_patch,
)
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt, WorkloadSnapshot
from raftq_k8s.cli.optional.adopt.update import plan_update
from raftq_k8s.cli.optional.wrapper_options import Option, read_options, with_options
from raftq_k8s.release import OLDEST_SUPPORTED
from tests.support.cli.listed_deployments import LIVENESS, container, deployment

SERVICE = "http://raftq.raftq:7480"
PLAIN = AgentsInfo(SERVICE, "localhost/raftq:0.2.0", service=SERVICE)
TLS = AgentsInfo("https://raftq.raftq.svc:7480", "localhost/raftq:0.3.0", ca="FIRST\n", service=SERVICE)
BUNDLE = replace(TLS, ca=ConfigMapKey("bundle", "root.pem").source)
PUBLIC = replace(TLS, server="https://raftq.example.org:7480", ca=None)
RECORD_OF_0_2_0 = (
    '{"program":{"container":"jobs","command":[]},"patch":{"spec":{"replicas":1,"minReadySeconds":null,"template":'
    '{"spec":{"initContainers":[{"name":"raftq","$patch":"delete"}],"containers":[{"name":"jobs","volumeMounts":'
    '[{"mountPath":"/raftq","$patch":"delete"},{"mountPath":"/var/run/secrets/raftq","$patch":"delete"}]}],'
    '"volumes":[{"name":"raftq-run","$patch":"delete"},{"name":"raftq","$patch":"delete"}]}}}}}'
)
PROBED = deployment(
    container(
        ports=[{"name": "web", "containerPort": 8080}],
        livenessProbe=LIVENESS,
        readinessProbe={"exec": {"command": ["ready"]}},
    )
)
PROBED_RECORD_OF_0_2_0 = RECORD_OF_0_2_0.replace(
    '"delete"}]}],',
    '"delete"}],"livenessProbe":{"httpGet":{"path":"/health","port":"web","scheme":"HTTP"},"timeoutSeconds":1,'
    '"periodSeconds":10,"successThreshold":1,"failureThreshold":3},"readinessProbe":{"exec":{"command":["ready"]}}}],',
)
PROBED_PATCH_OF_0_2_0 = yaml.safe_load("""
spec:
  replicas: 2
  minReadySeconds: 5
  template:
    spec:
      initContainers:
        - name: raftq
          image: localhost/raftq:0.2.0
          command: [cp, --recursive, /raftq/., /copy]
          volumeMounts: [{mountPath: /copy, name: raftq-run}]
          resources: {limits: {memory: 256Mi}, requests: {cpu: 100m}}
          securityContext: {allowPrivilegeEscalation: false, runAsUser: 1000}
      containers:
        - name: jobs
          command: [/raftq/raftq, run, --election, jobs, --server, "http://raftq.raftq:7480",
                    --health-check, "http://localhost:8080/health", --, python3, -u, jobs.py]
          volumeMounts: [{mountPath: /raftq, name: raftq-run}, {mountPath: /var/run/secrets/raftq, name: raftq}]
          livenessProbe: null
          readinessProbe: null
      volumes:
        - {name: raftq-run, emptyDir: {}}
        - name: raftq
          projected: {sources: [{serviceAccountToken: {audience: raftq, path: token, expirationSeconds: 86400}}]}
""")
"""What `raftq adopt` 0.2.0 changed in `PROBED`, as recorded from that version. Such Deployments still exist."""


def adopted(agents):
    return decide(WorkloadSnapshot(deployment=deployment()), agents).adopted


def updated(found, agents, stop_signal=""):
    return merge(found, plan_update(found, agents, stop_signal).patch)


def removed(found):
    return decide_removal(WorkloadSnapshot(deployment=found)).original


def options_of(found):
    return dict(read_options(find_container(found, "jobs")))


def with_option(found, name, value):
    options = [Option(*each) for each in (options_of(found) | {name: value}).items()]
    return with_fields(found, **with_options(find_container(found, "jobs"), options))


def with_fields(found, **fields):
    return merge(found, {"spec": {"template": {"spec": {"containers": [{"name": "jobs", **fields}]}}}})


def test_ca_reaches_the_wrapper_through_an_annotation():
    found = adopted(TLS)
    template = found["spec"]["template"]
    _, source = template["spec"]["volumes"][-1]["projected"]["sources"]
    (item,) = source["downwardAPI"]["items"]
    assert (item["path"], item["fieldRef"]["fieldPath"]) == ("ca.crt", f"metadata.annotations['{CA_ANNOTATION}']")
    assert (template["metadata"]["annotations"][CA_ANNOTATION], options_of(found)["--server"]) == (TLS.ca, TLS.server)
    kubernetes_validate.validate(found, "1.34", strict=True)


@pytest.mark.parametrize(
    ("before", "after"),
    [(PLAIN, TLS), (PLAIN, BUNDLE), (PLAIN, PUBLIC), (TLS, replace(TLS, ca="SECOND\n")), (TLS, BUNDLE), (TLS, PUBLIC)],
    ids=["TLS", "ConfigMap", "public CA", "new CA", "to a ConfigMap", "to a public CA"],
)
def test_update_equals_a_new_adoption_and_can_be_undone(before, after):
    found = updated(adopted(before), after)
    assert found == adopted(after)
    assert plan_update(found, after).patch == {}
    assert removed(found) == deployment()


def test_pods_with_and_without_tls_are_in_the_same_election():
    assert election_of(adopted(PLAIN)["spec"]["template"]) == election_of(adopted(TLS)["spec"]["template"])


def test_adoption_by_version_0_2_0_is_undone_together_with_the_ca():
    found = merge(adopted(PLAIN), {"metadata": {"annotations": {RECORD: RECORD_OF_0_2_0}}})
    assert removed(updated(found, TLS)) == deployment()


def test_undoing_keeps_annotations_that_were_added_later():
    later = {"spec": {"template": {"metadata": {"annotations": {"team": "shop"}}}}}
    assert removed(merge(adopted(TLS), later)) == merge(deployment(), later)


def test_update_and_printed_manifest_keep_what_the_user_has_chosen():
    found = with_option(adopted(BUNDLE), "--on-outage", "keep")
    assert plan_update(found, TLS).patch == {}
    assert decide_again(WorkloadSnapshot(deployment=found), TLS).adopted == found
    found = updated(found, TLS, "SIGQUIT")
    assert (options_of(found)["--on-outage"], options_of(found)["--stop-signal"]) == ("keep", "SIGQUIT")


def test_newer_image_alone_starts_no_rollout():
    assert plan_update(adopted(PLAIN), replace(PLAIN, image=TLS.image))[1:3] == ({}, ())


@pytest.mark.parametrize(
    ("found", "agents", "named"),
    [
        (with_option(adopted(PLAIN), "--server", "http://raftq.other:7480"), TLS, "--server"),
        (adopted(TLS), PLAIN, SERVICE),
        (with_option(adopted(PLAIN), "--election", "$(NAME)"), TLS, "--election"),
        (merge(adopted(PLAIN), {"spec": {"template": {"spec": {"volumes": None}}}}), TLS, "--ca-file"),
    ],
    ids=["other agents", "no fallback to http", "unknown election", "no volume"],
)
def test_unsafe_update_is_left_to_the_user(found, agents, named):
    update = plan_update(found, agents)
    assert (update.patch, [named in each for each in update.notes]) == ({}, [True])


def test_wrapper_in_the_users_image_is_named_as_not_updated():
    found = merge(adopted(PLAIN), {"spec": {"template": {"spec": {"initContainers": None}}}})
    update = plan_update(found, TLS)
    assert "initContainers" not in update.patch["spec"]["template"]["spec"]
    assert [OLDEST_SUPPORTED in each for each in update.notes] == [True]


def test_managed_deployment_gets_the_ca_in_its_steps():
    helm = {"annotations": {"meta.helm.sh/release-name": "jobs"}}
    _, wrap, _ = decide(WorkloadSnapshot(deployment=deployment(metadata=helm)), TLS).steps
    assert merge(deployment(), wrap.patch)["spec"] == adopted(TLS)["spec"]
    found = merge(with_record(adopted(PLAIN), None), {"metadata": helm})
    (step,) = decide_update(WorkloadSnapshot(deployment=found), TLS)[1].steps
    assert merge(found, step.patch)["spec"] == adopted(TLS)["spec"]


def test_update_of_a_paused_deployment_is_refused():
    with pytest.raises(CannotAdopt, match="rollout resume"):
        decide_update(
            WorkloadSnapshot(deployment=merge(adopted(PLAIN), {"spec": {"paused": True}})),
            TLS,
            Choices(stop_signal="SIGQUIT"),
        )


@pytest.mark.parametrize("agents", [PLAIN, TLS], ids=["plain", "TLS"])
def test_singleton_of_another_release_gets_no_stop_signal_or_image(agents):
    update = plan_update(with_option(adopted(PLAIN), "--server", "http://other.team-b:7480"), agents, "SIGQUIT")
    assert (update.patch, ["--release" in each for each in update.notes]) == ({}, [True])


def with_ca_variable(found, **fields):
    return with_fields(found, env=[{"name": "RAFTQ_CA_FILE", **fields}])


@pytest.mark.parametrize(
    "found",
    [
        with_option(adopted(TLS), "--ca-file", "/etc/own/ca.crt"),
        with_ca_variable(adopted(PLAIN), value="/etc/own/ca.crt"),
        with_ca_variable(adopted(TLS), valueFrom={"configMapKeyRef": {"name": "settings", "key": "ca"}}),
    ],
    ids=["option", "variable", "reference"],
)
def test_ca_is_not_updated_if_the_wrapper_reads_its_own_file(found):
    update = plan_update(found, replace(TLS, ca="SECOND\n"))
    assert (update.patch, ["RAFTQ_CA_FILE" in each for each in update.notes]) == ({}, [True])


@pytest.mark.parametrize("path", ["", " ", "/var/run/secrets/raftq/ca.crt"])
def test_ca_file_that_equals_the_default_is_no_obstacle(path):
    assert updated(with_ca_variable(adopted(PLAIN), value=path), TLS) == with_ca_variable(adopted(TLS), value=path)


def test_printed_manifest_does_not_fall_back_to_http():
    with pytest.raises(CannotAdopt, match=SERVICE):
        decide_again(WorkloadSnapshot(deployment=adopted(TLS)), PLAIN)


def sources_of(found):
    return found["spec"]["template"]["spec"]["volumes"][-1]["projected"]["sources"]


def with_source(found, source):
    volume = {"name": "raftq", "projected": {"sources": [*sources_of(found), source]}}
    return merge(found, {"spec": {"template": {"spec": {"volumes": [volume]}}}})


@pytest.mark.parametrize("kind", ["configMap", "secret"])
def test_source_without_items_gets_no_second_ca_and_is_never_removed(kind):
    found = with_source(adopted(PLAIN), {kind: {"name": "own"}})
    assert updated(found, TLS) == with_source(adopted(replace(TLS, ca=None)), {kind: {"name": "own"}})
    update = plan_update(found, BUNDLE)
    assert (update.patch, ["items" in each for each in update.notes]) == ({}, [True])


def test_source_without_items_does_not_displace_the_annotation():
    own, renewed = {"secret": {"name": "own"}}, replace(TLS, ca="SECOND\n")
    assert updated(with_source(adopted(TLS), own), renewed) == with_source(adopted(renewed), own)


def wrapped(original, agents, **room):
    program = AdoptedProgram("jobs")
    return add_wrapper(original, program, wrapper_patch(original, program, agents, **room))


def adopted_by_0_2_0():
    return merge(PROBED, PROBED_PATCH_OF_0_2_0 | {"metadata": {"annotations": {RECORD: PROBED_RECORD_OF_0_2_0}}})


@pytest.mark.parametrize("agents", [replace(PLAIN, image=TLS.image), TLS], ids=["plain", "TLS"])
def test_adoption_by_version_0_2_0_gets_trials_and_its_probes_once(agents):
    found = updated(adopted_by_0_2_0(), agents)
    assert found["spec"]["template"] == wrapped(PROBED, agents)["spec"]["template"]
    assert plan_update(found, agents)[1:3] == ({}, ())
    assert removed(found) == removed(adopted_by_0_2_0()) == PROBED


def test_longer_trial_is_an_update_that_also_raises_the_deadline():
    found = merge(adopted(PLAIN), plan_update(adopted(PLAIN), PLAIN, trial_s=300).patch)
    assert options_of(found) == options_of(adopted(PLAIN)) | {"--trial": "300"}
    assert found["spec"]["progressDeadlineSeconds"] > 900
    assert plan_update(found, PLAIN, trial_s=300).patch == plan_update(found, PLAIN).patch == {}


def test_health_check_that_the_user_has_changed_is_kept_instead_of_the_probes():
    found = updated(with_option(adopted_by_0_2_0(), "--health-check", "localhost:9"), PLAIN)
    assert [*options_of(found).items()][2:] == [("--readiness-port", "7481"), ("--health-check", "localhost:9")]
    assert options_of(decide_again(WorkloadSnapshot(deployment=found), PLAIN).adopted) == options_of(found)


def test_printed_manifest_keeps_the_users_port_and_probes():
    found = with_option(wrapped(PROBED, PLAIN), "--probes", '{"livenessProbe":{"tcpSocket":{"port":1}}}')
    found = with_fields(with_option(found, "--readiness-port", "9000"), readinessProbe={"httpGet": {"port": 9000}})
    assert decide_again(WorkloadSnapshot(deployment=found), PLAIN).adopted["spec"] == found["spec"]


def test_manifest_written_by_hand_gets_trials_only_on_request():
    found = with_record(adopted_by_0_2_0(), None)
    update = plan_update(found, PLAIN)
    assert (update.patch, ["--trial" in each for each in update.notes]) == ({}, [True])
    changed = merge(found, plan_update(found, PLAIN, trial_s=30).patch)
    assert options_of(changed) == options_of(found) | {"--readiness-port": "7481", "--trial": "30"}
    assert find_container(changed, "jobs")["readinessProbe"]["httpGet"] == {"path": "/ready", "port": 7481}


def test_readiness_probe_that_the_user_has_added_is_never_replaced():
    update = plan_update(with_fields(adopted_by_0_2_0(), readinessProbe=LIVENESS), PLAIN, trial_s=30)
    assert (update.patch, ["--probes" in each for each in update.notes]) == ({}, [True])


@pytest.mark.parametrize(
    ("strategy", "is_unsafe"),
    [
        ({"type": "Recreate", "rollingUpdate": None}, True),
        ({"rollingUpdate": {"maxUnavailable": "100%"}}, True),
        ({"rollingUpdate": {"maxUnavailable": 1}}, False),
    ],
)
def test_update_warns_of_a_strategy_that_stops_all_old_pods(strategy, is_unsafe):
    notes = plan_update(merge(adopted(PLAIN), {"spec": {"strategy": strategy}}), PLAIN, trial_s=60).notes
    assert any("maxUnavailable" in each for each in notes) == is_unsafe


def test_host_port_that_an_update_has_added_is_removed():
    original = deployment(pod={"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"})
    found = updated(wrapped(original, PLAIN, has_room_for_port=False), PLAIN)
    assert [each["hostPort"] for each in find_container(found, "jobs")["ports"]] == [7481]
    assert removed(found) == original


@pytest.mark.parametrize(("before", "after"), [(PLAIN, TLS), (TLS, replace(TLS, ca="SECOND\n")), (TLS, PUBLIC)])
def test_ca_is_updated_in_a_volume_that_is_mounted_elsewhere(before, after):
    mounted = container(volumeMounts=[{"name": "own", "mountPath": "/run/secrets"}])
    original = deployment(mounted, pod={"volumes": [{"name": "own", "secret": {"secretName": "own"}}]})
    found = updated(wrapped(original, before), after)
    assert found == wrapped(original, after)
    assert plan_update(found, after)[1:3] == ({}, ())
