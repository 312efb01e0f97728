"""The temporary pods of the plain manifests, of `raftq sidecar`, and of the chart as Helm renders it."""

import copy
import json
import os

import kubernetes_validate
import pytest

from raftq_k8s.cli.rebuild.installation import Installation
from raftq_k8s.cli.rebuild.note import TEMPORARY_LABEL
from raftq_k8s.cli.rebuild.temporary_pod import temporary_pod, vary_pod
from raftq_k8s.kube.rules.label_selectors import selects
from tests.support import processes
from tests.support.cli.volume_world import VolumeWorld, plain_statefulset, sidecar_statefulset
from tests.support.deploy.rendered_chart import CHART, FAST_HELM, parse
from tests.support.prerequisites import HELM

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
MEMBERS = {"labelSelector": {"matchLabels": {"app.kubernetes.io/name": "raftq"}}, "topologyKey": "host"}
DATABASES = {"labelSelector": {"matchLabels": {"app": "database"}}, "topologyKey": "zone"}
TEMPORARY = {"labelSelector": {"matchLabels": {TEMPORARY_LABEL: "raftq"}}, "topologyKey": "host"}
NODES = {REQUIRED: {"nodeSelectorTerms": [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]}}
SPREAD = {"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}
PLACEMENT = {
    "affinity": {
        "nodeAffinity": NODES,
        "podAffinity": {REQUIRED: [DATABASES]},
        "podAntiAffinity": {REQUIRED: [MEMBERS]},
    },
    "topologySpreadConstraints": [MEMBERS | SPREAD | {"matchLabelKeys": ["controller-revision-hash"]}],
    "nodeSelector": {"pool": "storage"},
    "tolerations": [{"key": "storage", "operator": "Exists"}],
    "priorityClassName": "high",
    "imagePullSecrets": [{"name": "registry"}],
}
"""Fields of a pod, which are also values of the chart."""


@pytest.fixture(scope="module")
def chart(tmp_path_factory):
    values = tmp_path_factory.mktemp("chart") / "values.json"
    values.write_text(json.dumps(PLACEMENT | {"nofailover": [0], "tls": {"enabled": True, "secretName": "tls"}}))
    command = ["helm", "template", "raftq", CHART, "--values", values]
    done = processes.run(command, capture_output=True, text=True, env=os.environ | FAST_HELM)
    assert done.returncode == 0, done.stderr
    return parse(done.stdout).one("StatefulSet")


@pytest.fixture(params=["manifests", "sidecar", "sidecar with its own PVC", pytest.param("chart", marks=HELM.mark)])
def statefulset(request):
    if request.param == "chart":
        return copy.deepcopy(request.getfixturevalue("chart"))
    if request.param == "manifests":
        return plain_statefulset()
    return sidecar_statefulset(add_claim="own" in request.param)


def installed(statefulset):
    statefulset["metadata"]["uid"] = "5eed"
    return Installation(statefulset)


def pod_of(statefulset, **options):
    return temporary_pod(installed(statefulset), f"{statefulset['metadata']['name']}-1", **options)


def placed():
    statefulset = plain_statefulset()
    statefulset["spec"]["template"]["spec"] |= PLACEMENT
    return statefulset


@pytest.mark.slow
def test_pod_and_new_pvc_match_the_kubernetes_schema(statefulset):
    kubernetes_validate.validate(pod_of(statefulset, bound_claims=["other"]), "1.30", strict=True)
    kubernetes_validate.validate(installed(statefulset).new_claim("m-0"), "1.30", strict=True)


def test_pod_has_its_members_name_but_nothing_that_a_service_or_the_statefulset_could_select(statefulset):
    pod, name = pod_of(statefulset), statefulset["metadata"]["name"]
    assert (pod["metadata"]["name"], pod["metadata"]["labels"]) == (f"{name}-1", {TEMPORARY_LABEL: name})
    assert not selects(statefulset["spec"]["selector"], pod["metadata"]["labels"])
    assert [each.get("controller") for each in pod["metadata"]["ownerReferences"]] == [None]
    assert pod["spec"]["containers"][0]["readinessProbe"]["initialDelaySeconds"] > 86400


def test_no_variant_has_a_label_of_raftq_or_is_selected_as_a_member(statefulset):
    installation = installed(statefulset)
    variants = [each["metadata"]["labels"] for each in vary_pod(pod_of(statefulset), installation)]
    assert len(variants) > 2
    for labels in variants:
        assert [each for each in labels if each.startswith("raftq.io/")] == [TEMPORARY_LABEL]
        assert not selects(statefulset["spec"]["selector"], labels)


def test_no_variant_is_selected_by_a_service_or_budget_whose_selector_is_shorter_than_the_statefulsets():
    statefulset = plain_statefulset()
    ours = copy.deepcopy(statefulset["spec"]["selector"])
    statefulset["spec"]["selector"]["matchLabels"]["team"] = "shop"
    statefulset["spec"]["template"]["metadata"]["labels"]["team"] = "shop"
    variants = vary_pod(pod_of(statefulset), installed(statefulset))
    assert not any(selects(ours, each["metadata"]["labels"]) for each in variants)


def needs_team(pod):
    return pod["metadata"]["labels"].get("team") != "shop" and "the label team is required"


def needs_name(pod):
    return pod["metadata"]["labels"].get("app.kubernetes.io/name") != "raftq" and "the name is not registered"


def forbids_mesh(pod):
    return pod["metadata"]["labels"].get("sidecar.istio.io/inject") != "false" and "pods must opt out"


def needs_mesh(pod):
    return pod["metadata"]["labels"].get("sidecar.istio.io/inject") == "false" and "pods must not opt out"


def needs_spread(pod):
    return not pod["spec"]["topologySpreadConstraints"] and "pods must be spread"


@pytest.mark.parametrize(
    "policies",
    [
        [],
        [needs_team],
        [needs_name],
        [needs_mesh],
        [forbids_mesh],
        [needs_spread],
        [needs_team, needs_mesh],
        [needs_team, needs_mesh, needs_spread],
    ],
    ids=lambda each: "+".join(policy.__name__ for policy in each),
)
def test_pod_gets_labels_meshes_and_a_spread_only_as_far_as_admission_requires(raftq, world, policies):
    async def remember(step):
        if step.startswith("POST pods/"):
            created.append(world.pods[step.removeprefix("POST pods/")])

    created = []
    world.statefulset["spec"]["template"]["metadata"]["labels"]["team"] = "shop"
    world.policy = lambda pod: next(filter(None, (each(pod) for each in policies)), None)
    world.quota, world.after = 3, remember
    assert (raftq(world, "salvage saved --yes").code, len(created)) == (0, 3)
    for pod in created:
        metadata = pod["metadata"]
        assert bool(pod["spec"]["topologySpreadConstraints"]) == (needs_spread in policies)
        assert ("team" in metadata["labels"]) == bool({needs_team, needs_name} & {*policies})
        marks = (
            metadata["labels"].get("sidecar.istio.io/inject"),
            metadata.get("annotations", {}).get("linkerd.io/inject"),
        )
        assert marks == ((None, None) if needs_mesh in policies else ("false", "disabled"))


def test_only_the_pod_of_a_new_volume_is_spread(raftq, world):
    async def remember(step):
        if step.startswith("POST pods/"):
            name = step.removeprefix("POST pods/")
            is_spread[name] = bool(world.pods[name]["spec"]["topologySpreadConstraints"])

    is_spread = {}
    world.scale(0)
    world.lose_volume("raftq-0")
    world.after = remember
    assert raftq(world, "rebuild backup.raftq --yes").code == 0
    assert list(is_spread.items()) == [("raftq-1", False), ("raftq-2", False), ("raftq-0", True)]


def test_pod_runs_as_the_agent_does_with_only_its_data_mounted(statefulset):
    agent, spec = installed(statefulset).agent, pod_of(statefulset)["spec"]
    [container], [volume] = spec["containers"], spec["volumes"]
    for field in ("image", "resources", "securityContext"):
        assert container[field] == agent[field]
    assert container["volumeMounts"] == [each for each in agent["volumeMounts"] if each["mountPath"] == "/data"]
    assert volume["persistentVolumeClaim"]["claimName"] == f"{volume['name']}-{statefulset['metadata']['name']}-1"
    assert ("env" in container, spec["automountServiceAccountToken"]) == (False, False)


@pytest.mark.parametrize("policy", [{}, {"fsGroupChangePolicy": "Always"}], ids=["default", "Always"])
def test_kubernetes_does_not_change_the_modes_of_the_applications_files(statefulset, policy):
    context = statefulset["spec"]["template"]["spec"]["securityContext"]
    context.pop("fsGroupChangePolicy", None)
    context |= policy
    assert pod_of(statefulset)["spec"]["securityContext"] == context | {"fsGroupChangePolicy": "OnRootMismatch"}


def test_both_commands_work_for_this_kind_of_installation(statefulset, raftq, tmp_path):
    world = VolumeWorld(tmp_path / "world", statefulset, ["1:a"] * 3)
    [file] = json.loads(raftq(world, "salvage saved --yes --json").out)["files"]
    result = json.loads(raftq(world, f"rebuild {file['file']} --yes --json").out)
    assert (world.stored(result["leader"]).document, result["voters"]) == ({"a": 1}, 3)


@pytest.mark.parametrize("source", ["manifests", pytest.param("chart", marks=HELM.mark)])
def test_rules_among_the_members_apply_among_the_temporary_pods_and_other_rules_are_kept(source, request):
    spec = pod_of(copy.deepcopy(request.getfixturevalue("chart")) if source == "chart" else placed())["spec"]
    assert spec["affinity"]["nodeAffinity"] == NODES
    assert spec["affinity"]["podAffinity"][REQUIRED] == [DATABASES]
    assert spec["affinity"]["podAntiAffinity"][REQUIRED] == [TEMPORARY, MEMBERS]
    assert spec["topologySpreadConstraints"] == [TEMPORARY | SPREAD]
    for field in ("nodeSelector", "tolerations", "priorityClassName", "imagePullSecrets"):
        assert spec[field] == PLACEMENT[field]


def test_default_rules_spread_the_temporary_pods():
    spec = pod_of(plain_statefulset())["spec"]
    [preferred] = spec["affinity"]["podAntiAffinity"][PREFERRED]
    rules = [preferred["podAffinityTerm"], *spec["topologySpreadConstraints"]]
    assert [each["labelSelector"] for each in rules] == [TEMPORARY["labelSelector"]] * 3


def test_pod_of_a_former_member_obeys_only_the_rules_about_nodes():
    spec = pod_of(placed(), is_member=False)["spec"]
    assert (spec["affinity"], spec["topologySpreadConstraints"]) == ({"nodeAffinity": NODES}, [])


def test_new_pvc_is_created_where_the_applications_pvc_is_bound(raftq, tmp_path):
    async def remember(step):
        if step.startswith("POST pods/"):
            spec = world.pods[step.removeprefix("POST pods/")]["spec"]
            claims.append([each["persistentVolumeClaim"]["claimName"] for each in spec["volumes"]])

    world, claims = VolumeWorld(tmp_path / "world", sidecar_statefulset(add_claim=True), ["1:a"] * 2), []
    world.scale(0)
    world.lose_volume("store-0")
    world.after = remember
    assert raftq(world, "rebuild backup.raftq --yes").code == 0
    assert sorted(claims) == sorted([[world.claim_of("store-0"), "files-store-0"], [world.claim_of("store-1")]])


@HELM.mark
def test_value_nofailover_is_read_from_the_rendered_chart(chart):
    assert [Installation(chart).may_lead(f"raftq-{each}") for each in range(3)] == [False, True, True]


def test_mount_with_a_computed_path_gets_only_its_variables():
    statefulset = plain_statefulset()
    installed(statefulset).data_mount["subPathExpr"] = "members/$(RAFTQ_NAME)"
    [container] = pod_of(statefulset)["spec"]["containers"]
    assert container["env"] == [{"name": "RAFTQ_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]
