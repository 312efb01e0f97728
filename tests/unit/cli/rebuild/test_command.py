"""What both commands check and ask before they stop anything."""

import asyncio
import io
import sys
from unittest import mock

import pytest

from raftq_k8s.cli.common.output import Exit
from raftq_k8s.kube.errors import KubeError, KubeUnreachable, KubeUpgradeRefused
from tests.support.cli.volume_copies import backup_of
from tests.support.cli.volume_world import VolumeWorld, plain_statefulset, sidecar_statefulset

SALVAGE = "salvage saved"
REBUILD = "rebuild backup.raftq"
BOTH = pytest.mark.parametrize("command", [SALVAGE, REBUILD])


@pytest.fixture
def refused(raftq, world):
    """Return a function that runs a command, checks that it fails without a change, and returns its last line."""

    def run_command(line, code=Exit.FAILURE, **options):
        outcome = raftq(world, line, **options)
        assert (outcome.code, outcome.out, world.steps) == (code, "", []), outcome.err
        return outcome.err.splitlines()[-1]

    return run_command


@pytest.fixture
def typed(monkeypatch):
    """Return a function that types a text on a terminal."""

    def type_text(text):
        terminal = io.StringIO(text)
        terminal.isatty = lambda: True
        monkeypatch.setattr(sys, "stdin", terminal)

    return type_text


def agent_of(world):
    return world.statefulset["spec"]["template"]["spec"]["containers"][0]


@BOTH
def test_namespace_of_the_kubeconfig_is_not_enough(refused, command):
    assert "--namespace" in refused(f"{command} --yes", Exit.USAGE, options="")


@BOTH
@pytest.mark.parametrize("stdin", [io.StringIO("yes\n"), None], ids=["pipe", "closed"])
def test_without_a_terminal_yes_is_required(refused, command, stdin, monkeypatch):
    monkeypatch.setattr(sys, "stdin", stdin)
    assert "--yes" in refused(command, Exit.USAGE)


def test_windows_is_refused(refused, monkeypatch):
    monkeypatch.setattr("raftq_k8s.cli.rebuild.command.sys", type("Windows", (), {"platform": "win32"}))
    assert "Linux" in refused(f"{SALVAGE} --yes", Exit.USAGE)


def test_unknown_context_is_named(refused):
    assert "absent" in refused(f"{SALVAGE} --yes", Exit.UNAVAILABLE, options="--namespace shop --context absent")


def test_unreachable_kubernetes_api_is_a_failure_that_can_be_retried(refused, world):
    async def call(*_):
        raise KubeUnreachable("no route")

    world.call = call
    assert "no route" in refused(f"{SALVAGE} --yes", Exit.UNAVAILABLE)


@pytest.mark.parametrize(
    "damage",
    [lambda content: content[:-1], lambda content: content.replace(b"sold", b"sale"), lambda _: b"", lambda _: b"{}\n"],
    ids=["truncated", "changed", "empty", "other file"],
)
def test_damaged_backup_is_refused(refused, world, damage):
    file = world.machine / "backup.raftq"
    file.write_bytes(damage(file.read_bytes()))
    assert "backup.raftq" in refused(f"{REBUILD} --yes")


@pytest.mark.parametrize("file", ["absent.raftq", "."])
def test_backup_must_be_an_existing_file(refused, file):
    assert file in refused(f"rebuild {file} --yes", Exit.USAGE)


def test_folder_that_cannot_be_created_is_refused(refused):
    assert "backup.raftq" in refused("salvage backup.raftq/saved --yes")


@pytest.mark.parametrize(
    "permission",
    [
        *("list statefulsets", "get statefulsets", "patch statefulsets", "list pods", "create pods", "delete pods"),
        *("get pods/exec", "create pods/exec", "list persistentvolumeclaims", "get configmaps"),
    ],
)
def test_missing_permission_is_named(refused, world, permission):
    world.denied = {permission}
    assert f"to {permission} in" in refused(f"{REBUILD} --yes")


def test_all_missing_permissions_are_named_at_once(refused, world):
    world.denied = {"create pods", "delete pods"}
    assert "create pods, delete pods" in refused(f"{SALVAGE} --yes")


def test_rebuild_needs_to_create_a_pvc_only_if_the_first_member_has_none(refused, raftq, world):
    world.denied = {"create persistentvolumeclaims"}
    world.scale(0)
    world.lose_volume("raftq-0")
    assert "create persistentvolumeclaims" in refused(f"{REBUILD} --yes")
    assert raftq(world, f"{REBUILD} --yes --first raftq-1").code == 0


@BOTH
def test_statefulset_that_would_delete_its_volumes_is_refused(refused, world, command):
    world.statefulset["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] = "Delete"
    assert "kubectl --namespace shop patch statefulset raftq" in refused(f"{command} --yes")


@BOTH
def test_pod_whose_pvc_is_being_deleted_is_not_stopped(refused, world, command):
    world.claims["data-raftq-1"]["metadata"]["deletionTimestamp"] = "2026-01-05T09:00:00Z"
    assert "data-raftq-1" in refused(f"{command} --yes")


def test_advice_for_one_deleted_pvc_names_salvage_for_the_others(refused, world):
    world.claims["data-raftq-1"]["metadata"]["deletionTimestamp"] = "2026-01-05T09:00:00Z"
    assert "raftq --namespace shop salvage DIR" in refused(f"{SALVAGE} --yes")


def test_salvage_advises_a_snapshot_if_all_pvcs_are_being_deleted(refused, world):
    for claim in world.claims.values():
        claim["metadata"]["deletionTimestamp"] = "2026-01-05T09:00:00Z"
    assert "raftq --namespace shop snapshot save" in refused(f"{SALVAGE} --yes")


@BOTH
def test_checks_list_the_pvcs_only_once(raftq, world, typed, command):
    world.call = mock.AsyncMock(wraps=world.call)
    typed("no\n")
    assert "will stop" in raftq(world, command).err
    paths = [each.args[0].path for each in world.call.await_args_list]
    assert sum(each.endswith("/persistentvolumeclaims") for each in paths) == 1


@BOTH
def test_old_version_that_the_agents_report_is_refused(refused, world, command):
    world.version = "0.12.3"
    assert "0.12.3" in refused(f"{command} --yes")


@pytest.mark.parametrize("image", ["raftq:0.9.0", "example.org:5000/raftq:v0.9.0@sha256:5eed"])
def test_old_version_in_the_tag_is_refused_if_no_agent_runs_that_image(refused, world, image):
    agent_of(world)["image"] = image
    assert "0.13.0" in refused(f"{SALVAGE} --yes")


def test_old_pods_are_no_obstacle_once_the_statefulset_has_a_new_image(raftq, world):
    world.version = "0.12.3"
    agent_of(world)["image"] = "raftq:0.13.0"
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_old_version_that_only_a_temporary_pod_shows_changes_no_volume(raftq, world, monkeypatch):
    monkeypatch.setattr("raftq_k8s.release.VERSION", "0.12.3")
    agent_of(world)["image"] = "raftq:latest"
    files = world.files()
    outcome = raftq(world, f"{REBUILD} --yes")
    assert (outcome.code, world.files(), world.pods) == (Exit.FAILURE, files, {})
    assert "0.12.3" in outcome.err


@BOTH
def test_admission_policy_that_refuses_the_temporary_pods_is_quoted(refused, world, command):
    world.policy = lambda _: "the policy require-team denied the request"
    assert "require-team" in refused(f"{command} --yes")


@BOTH
def test_refused_exec_is_noticed_before_the_stop(refused, world, command):
    world.exec_errors = dict.fromkeys(world.members, KubeUpgradeRefused("status 400"))
    message = refused(f"{command} --yes")
    assert "status 400" in message
    assert "kubectl --namespace shop exec raftq-0 " in message


def report_ready(world, *, lost=()):
    """Make the running agents Ready. For the pods in `lost`, Kubernetes has noticed that their nodes are silent."""
    for name in world.agents:
        status = world.pods[name]["status"]
        status["conditions"] = [{"type": "Ready", "status": str(name not in lost)}]
        for container in status["containerStatuses"]:
            container["ready"] = True


def break_exec_until_the_stop(world, pods):
    async def recover(step):
        world.exec_errors = {}

    world.exec_errors = dict.fromkeys(pods, KubeUnreachable("status 500"))
    world.after = recover


@BOTH
@pytest.mark.parametrize("failing", [1, 2, 3])
@pytest.mark.parametrize(
    "error",
    [KubeUnreachable("status 500"), KubeUpgradeRefused("status 400"), KubeError("the runtime cannot exec")],
    ids=repr,
)
def test_serving_cluster_is_not_stopped_if_exec_fails_in_any_pod(refused, world, command, failing, error):
    report_ready(world)
    world.exec_errors = dict.fromkeys(world.members[-failing:], error)
    message = refused(f"{command} --yes")
    assert str(error) in message
    assert f"kubectl --namespace shop exec {world.members[-failing]} " in message


@pytest.mark.parametrize(("lost", "timeout"), [([], "_TIMEOUT_S"), (["raftq-0"], "_LOST_NODE_TIMEOUT_S")])
def test_serving_cluster_is_not_stopped_if_exec_hangs(refused, world, monkeypatch, lost, timeout):
    async def hang(pod):
        await asyncio.Event().wait()

    monkeypatch.setattr(f"raftq_k8s.cli.rebuild.agents.{timeout}", 0)
    report_ready(world, lost=lost)
    world.before_asking = lambda pod: hang(pod) if pod == "raftq-0" else asyncio.sleep(0)
    assert "the pod raftq-0 has not responded for 0 s" in refused(f"{SALVAGE} --yes")


def test_agents_are_not_stopped_if_the_control_plane_has_lost_all_their_nodes(refused, world):
    report_ready(world, lost=world.members)
    break_exec_until_the_stop(world, world.members)
    assert "status 500" in refused(f"{SALVAGE} --yes")


def test_unreachable_majority_may_be_serving_without_the_member_that_responds(refused, world):
    report_ready(world)
    world._status = lambda pod: {}
    break_exec_until_the_stop(world, world.members[1:])
    assert "raftq-1, raftq-2" in refused(f"{SALVAGE} --yes")


def test_unreachable_member_of_another_cluster_may_be_serving_alone(refused, world):
    report_ready(world)
    world._status = lambda pod: {"members": [{"name": pod, "role": "follower", "other_clusters": {"raftq-0": "new"}}]}
    break_exec_until_the_stop(world, ["raftq-0"])
    assert "raftq-0" in refused(f"{SALVAGE} --yes")


@BOTH
@pytest.mark.parametrize(
    ("unreachable", "lost", "crashing"),
    [(1, 0, 0), (2, 2, 0), (1, 1, 2)],
    ids=["the others have no leader", "two nodes are lost", "one node is lost and the other agents crash"],
)
def test_cluster_that_is_down_is_stopped_despite_unreachable_pods(raftq, world, command, unreachable, lost, crashing):
    async def recover(step):
        vars(world).pop("_status", None)
        world.exec_errors, world.crashing = {}, set()

    for name in world.members[3 - crashing :]:
        world.pods[name]["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": "CrashLoopBackOff"}}
    report_ready(world, lost=world.members[:lost])
    world._status = lambda pod: {}
    world.exec_errors = dict.fromkeys(world.members[:unreachable], KubeUnreachable("status 500"))
    world.after = recover
    outcome = raftq(world, f"{command} --yes")
    assert outcome.code == 0
    assert f" leader       unknown; no status from {', '.join(world.members[:unreachable])}\n" in outcome.err


def test_unreachable_agents_that_are_not_ready_are_no_reason_to_refuse(raftq, world):
    break_exec_until_the_stop(world, world.members)
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_agent_that_has_just_crashed_again_is_no_reason_to_refuse(raftq, world):
    report_ready(world)
    world.pods["raftq-2"]["status"]["containerStatuses"][0] |= {"ready": False, "restartCount": 4}
    break_exec_until_the_stop(world, ["raftq-2"])
    outcome = raftq(world, f"{SALVAGE} --yes")
    assert (outcome.code, "IS SERVING" in outcome.err) == (0, True)


def test_status_counts_although_its_exit_code_never_arrives(raftq, world):
    async def lose_exit_code(pod, container, *others):
        async for chunk in VolumeWorld.stream_command(world, pod, container, *others):
            yield chunk
        raise KubeUnreachable("closed early")

    report_ready(world)
    world.stream_command = lose_exit_code
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_agents_that_give_no_status_are_no_reason_to_refuse_if_exec_works(raftq, world):
    report_ready(world)
    world._status = lambda pod: "no status"
    outcome = raftq(world, f"{SALVAGE} --yes")
    assert outcome.code == 0
    assert " leader       unknown;" in outcome.err


def test_scaling_to_zero_overrules_the_refusal_while_the_pods_still_terminate(refused, raftq, world):
    report_ready(world)
    break_exec_until_the_stop(world, ["raftq-2"])
    assert "scale statefulset raftq --replicas=0" in refused(f"{SALVAGE} --yes")
    world.lost_pods = set(world.members)
    world.scale(0)
    world.before = lambda step: asyncio.sleep(0, world.lost_pods.clear())
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_prompt_waits_for_the_others_after_a_lone_answer_without_a_leader(raftq, world, typed):
    async def delay(pod):
        await asyncio.sleep(0 if pod == "raftq-0" else 0.05)

    world.lose_volume("raftq-0")
    world.settle()
    world.before_asking = delay
    typed("no\n")
    assert "IS SERVING" in raftq(world, SALVAGE).err


def roll_out(world, image, *pods):
    agent_of(world)["image"] = image
    for pod in pods:
        del world.pods[pod]
    world.settle()


@BOTH
@pytest.mark.parametrize(
    "reason",
    [
        *("ErrImageNeverPull", "ErrImagePull", "ImageInspectError", "ImagePullBackOff", "InvalidImageName"),
        *("RegistryUnavailable", "SignatureValidationFailed"),
    ],
)
def test_image_that_no_pod_could_start_is_refused(refused, world, command, reason):
    world.missing_images = {"raftq:typo"}
    roll_out(world, "raftq:typo", "raftq-2")
    world.pods["raftq-2"]["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": reason}}
    assert "raftq:typo" in refused(f"{command} --yes")


def test_image_that_only_one_node_cannot_pull_is_no_obstacle(raftq, world):
    roll_out(world, "raftq:new", "raftq-1")
    world.missing_images = {"raftq:new"}
    roll_out(world, "raftq:new", "raftq-2")
    world.missing_images = set()
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_pod_that_is_stuck_on_an_earlier_image_is_no_obstacle(raftq, world):
    world.missing_images = {"raftq:typo"}
    roll_out(world, "raftq:typo", "raftq-2")
    roll_out(world, "raftq:corrected")
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_pod_that_is_stuck_on_an_earlier_template_is_no_obstacle(raftq, world):
    world.missing_images = {"raftq:private"}
    roll_out(world, "raftq:private", "raftq-2")
    world.missing_images = set()
    pod = {"imagePullSecrets": [{"name": "registry"}]}
    world.change({"spec": {"template": {"spec": pod}}, "status": {"updateRevision": "with-the-secret"}})
    assert raftq(world, f"{SALVAGE} --yes").code == 0


def test_rebuild_without_a_temporary_folder_is_refused(refused, world, monkeypatch):
    monkeypatch.setattr(
        "raftq_k8s.cli.rebuild.rebuild.TemporaryFile", lambda: (world.machine / "absent/file").open("w")
    )
    assert "TMPDIR" in refused(f"{REBUILD} --yes")


@BOTH
@pytest.mark.parametrize(
    "patch",
    [{"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}, {"metadata": {"uid": "recreated"}}],
    ids=["changed", "recreated"],
)
def test_statefulset_that_changes_during_the_prompt_is_not_stopped(refused, world, monkeypatch, command, patch):
    monkeypatch.setattr("raftq_k8s.cli.rebuild.preflight.confirm", lambda *_, **__: world.change(patch))
    assert "nothing was changed" in refused(f"{command} --yes")


def test_statefulset_that_changes_just_before_the_write_is_not_stopped(refused, world):
    async def scale(step):
        world.change({"spec": {"replicas": 4}})

    world.before = scale
    assert "nothing was changed" in refused(f"{SALVAGE} --yes")


def test_changes_of_the_status_are_no_obstacle(raftq, world):
    async def report(step):
        world.change({"status": {"readyReplicas": len(world.agents)}})

    world.before = report
    assert raftq(world, f"{SALVAGE} --yes").code == 0


@pytest.mark.parametrize(("first", "cause"), [("raftq-3", "not a member"), ("raftq-1", "nofailover")])
def test_first_must_name_a_member_that_may_lead(refused, world, first, cause):
    world.statefulset["spec"]["template"]["metadata"]["annotations"]["raftq.io/nofailover"] = "1"
    message = refused(f"{REBUILD} --yes --first {first}")
    assert cause in message
    assert "raftq-0, raftq-2" in message


def test_cluster_in_which_nobody_may_lead_is_refused(refused, world):
    world.statefulset["spec"]["template"]["metadata"]["annotations"]["raftq.io/nofailover"] = "0,1,2"
    assert "nofailover" in refused(f"{REBUILD} --yes")


@BOTH
def test_agents_without_a_claim_template_are_refused(refused, world, command):
    del world.statefulset["spec"]["volumeClaimTemplates"]
    assert "volumeClaimTemplates" in refused(f"{command} --yes")


def test_salvage_without_any_pvc_is_refused(refused, world):
    world.claims.clear()
    assert "no PVCs" in refused(f"{SALVAGE} --yes")


def test_namespace_without_agents_is_named(refused, world):
    agent_of(world)["name"] = "server"
    assert "shop" in refused(f"{SALVAGE} --yes")


@pytest.mark.parametrize("options", ["--namespace shop", "--namespace shop --release absent"])
def test_several_installations_are_listed(refused, world, options):
    world.add("statefulsets", sidecar_statefulset())
    assert refused(f"{REBUILD} --yes", options=options).endswith("raftq, store")


def test_release_selects_an_installation_and_other_pods_keep_running(raftq, world):
    other = world.add("statefulsets", sidecar_statefulset())
    for name in ("store-0", "raftq-proxy-0"):
        world.add("pods", {"metadata": {"name": name, "labels": {}}, "spec": {"containers": [{"name": "agent"}]}})
    outcome = raftq(world, f"{SALVAGE} --yes", options="--namespace shop --release raftq")
    assert (outcome.code, other["spec"]["replicas"], world.agents) == (0, 3, ["raftq-proxy-0", "store-0"])
    assert "--release raftq" in outcome.out


# ----------------------------------------------------------------------------------------------------------- the prompt


@BOTH
def test_prompt_shows_what_will_stop(raftq, tmp_path, closed_address, typed, snapshot, command):
    world = VolumeWorld(tmp_path / "sidecars", sidecar_statefulset(), ["1:a"] * 3)
    typed("no\n")
    outcome = raftq(world, command)
    assert (outcome.code, outcome.out, world.steps) == (Exit.FAILURE, "", [])
    snapshot(outcome.err, {closed_address: "SERVER"})


@pytest.mark.parametrize("answer", ["", "\n", "y\n"])
def test_only_yes_confirms(refused, typed, answer):
    typed(answer)
    assert "cancelled" in refused(REBUILD)


@pytest.mark.parametrize(("crashing", "leader"), [(2, "none\n"), (3, "none; no agent runs\n")])
def test_prompt_says_that_no_leader_serves(raftq, world, typed, crashing, leader):
    for name in world.members[:crashing]:
        world.pods[name]["status"]["containerStatuses"][0]["state"] = {"waiting": {"reason": "CrashLoopBackOff"}}
    typed("no\n")
    assert f" leader       {leader}" in raftq(world, SALVAGE).err


@pytest.mark.parametrize(
    ("cluster", "revision", "is_readable", "line"),
    [
        ("other", 9, True, "is NOT FROM the serving cluster old"),
        ("old", 2, True, "has its last write at revision 2, but the cluster is at 3, so the file LACKS LATER WRITES"),
        ("old", 3, True, "has its last write at revision 3, and the cluster is at 3"),
        ("old", 2, False, "has its last write at revision 2, and the cluster's revision cannot be read"),
    ],
)
def test_prompt_compares_the_file_with_the_serving_cluster(raftq, world, typed, cluster, revision, is_readable, line):
    (world.machine / "backup.raftq").write_bytes(backup_of("1:a " * revision + "2:", cluster))
    if not is_readable:
        world._listing = lambda pod: {}
    typed("no\n")
    assert f"  {line}\n" in raftq(world, REBUILD).err


@BOTH
def test_prompt_stays_out_of_the_json(raftq, world, typed, command):
    typed("yes\n")
    outcome = raftq(world, f"{command} --json")
    assert (outcome.code, outcome.out[0], outcome.out.count("\n")) == (0, "{", 1)


def test_with_yes_the_facts_are_still_shown(raftq, tmp_path):
    world = VolumeWorld(tmp_path / "single", plain_statefulset(), ["1:a"])
    assert "raftq-0 IS SERVING cluster old" in raftq(world, f"{SALVAGE} --yes").err
