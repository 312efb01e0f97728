"""`raftq adopt` as people type it, against a Kubernetes API."""

import copy
import io
import json
import re
import shlex
import sys

import pytest
import yaml

from raftq_k8s.cli.app import run
from raftq_k8s.cli.optional.adopt import goals, recreate, workflow
from raftq_k8s.cli.optional.adopt.agents_ca import CA_ANNOTATION
from raftq_k8s.cli.optional.adopt.image_command import FoundCommand
from raftq_k8s.cli.optional.adopt.injection import election_of, find_container
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.wrapper_options import read_options
from raftq_k8s.cli.remote.cluster import RemoteCluster
from raftq_k8s.cli.remote.release_tls import ReleaseTls
from raftq_k8s.kube.errors import error_for_status
from raftq_k8s.release import OLDEST_SUPPORTED
from raftq_k8s.util.tls_files import SELF_SIGNED_REMEDY
from tests.support.agents.http_tls import HttpCertificate
from tests.support.cli.fake_pods_api import kubeconfig
from tests.support.cli.fake_shop import FakeShop
from tests.support.cli.listed_deployments import (
    LAST_APPLIED,
    autoscaler,
    container,
    deployment,
    leader_service,
    service,
    written_by,
)

pytestmark = pytest.mark.slow

HELM = {"annotations": {"meta.helm.sh/release-name": "jobs"}}


@pytest.fixture
def open_shop(node, monkeypatch, tmp_path):
    shops = []
    monkeypatch.setattr(recreate, "POLL_S", 0.001)
    monkeypatch.setattr(goals, "_STEADY_S", 0)
    for name in ("RAFTQ_SERVER", "RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE"):
        monkeypatch.setenv(name, "")  # so that it is restored
    monkeypatch.setattr(sys, "argv", ["raftq"])

    def open_with(found):
        shops.append(FakeShop(found, node.url))
        (tmp_path / "config").write_text(kubeconfig(shops[-1].port, {"token": "mine"}))
        monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
        return shops[-1]

    yield open_with
    for shop in shops:
        shop.stop()


@pytest.fixture
def shop(open_shop):
    return open_shop(deployment())


def test_program_is_guarded_and_released_again(shop, capsys, snapshot):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    shown = capsys.readouterr().out
    assert "replicas" in shown
    assert "1  →  2" in shown
    (holder,) = shop.world.programs
    (waiting,) = shop.world.pods.keys() - {holder}
    snapshot(shown.splitlines()[-1], {holder: "HOLDER", waiting: "STANDBY"})
    assert run(["adopt", " Jobs\n", "--remove", "--yes"]) == 0
    snapshot(capsys.readouterr().out.splitlines()[-1])
    shop.world.settle()
    assert shop.world.deployment["spec"] == deployment()["spec"]
    assert shop.world.most_programs == 1


def test_answers_are_json(shop, capsys):
    assert run(["adopt", "shop/jobs", "--yes", "--json"]) == 0
    answer = json.loads(capsys.readouterr().out)
    assert (answer["deployment"], [answer["pod"]]) == ("shop/jobs", shop.world.programs)


def test_nothing_happens_without_a_confirmation(shop, capsys):
    assert run(["adopt", "shop/jobs"]) == 2
    captured = capsys.readouterr()
    assert "/raftq/raftq run --election jobs" in captured.out
    assert "--yes" in captured.err
    assert shop.world.deployment["metadata"]["generation"] == 1


def test_second_run_deletes_what_a_rollback_could_start(shop, capsys):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    template = deployment()["spec"]["template"]
    unwrapped = shop.world._create_replica_set(template)["metadata"]["name"]
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    assert unwrapped in capsys.readouterr().out.splitlines()[-1]
    assert all(election_of(each["spec"]["template"]) for each in shop.world.replica_sets.values())


@pytest.fixture
def image(monkeypatch):
    """Make every image have a command and a stop signal. Set `error` to make the registry fail instead."""

    async def find_command(api, deployment, container, pods):
        assert (container, len(pods)) == ("jobs", 1)
        if find_command.error:
            raise CannotAdopt(find_command.error)
        return FoundCommand(
            ("/start.sh", "serve"),
            "SIGQUIT",
            ("The command is now fixed.",),
            "args" in find_container(deployment, container),
        )

    find_command.error = None
    monkeypatch.setattr(workflow, "find_command", find_command)
    return find_command


def test_command_of_the_image_is_adopted(open_shop, image, capsys):
    shop = open_shop(deployment(container(command=None)))
    assert run(["adopt", "shop/jobs", "--yes", "--json", "--trial", "5"]) == 0
    assert "The command is now fixed." in json.loads(capsys.readouterr().out)["notes"]
    assert command_of(shop)[-3:] == ["--", "/start.sh", "serve"]
    assert all(each in shlex.join(command_of(shop)) for each in ("--stop-signal SIGQUIT", "--trial 5"))


@pytest.mark.parametrize(("options", "signals"), [(["--stop-signal", "USR1"], ["SIGUSR1"]), ([], ["SIGQUIT"])])
def test_stop_signal_of_the_image_is_only_a_default(open_shop, image, capsys, options, signals):
    open_shop(deployment(container(command=None)))
    assert run(["adopt", "shop/jobs", "--print", *options]) == 0
    printed, notes = capsys.readouterr()
    assert re.findall(r"SIG\w+", printed) == signals
    assert "The command is now fixed." in notes


def test_chart_gets_the_command_of_the_image_or_is_named_first(open_shop, image, capsys):
    open_shop(deployment(container(command=None), metadata=HELM))
    assert run(["adopt", "shop/jobs"]) == 1
    assert re.search(r"(?s)/start\.sh.*The command is now fixed", capsys.readouterr().out)
    image.error = "the registry is down"
    assert run(["adopt", "shop/jobs"]) == 1
    assert re.search("Helm.*the registry is down", capsys.readouterr().err)


def test_command_that_cannot_be_found_is_given_by_the_user(open_shop, image):
    shop, image.error = open_shop(deployment(container(command=None))), "the registry is down"
    assert run(["adopt", "shop/jobs", "--yes"]) == 1
    assert run(["adopt", "shop/jobs", "--yes", "--", "/start.sh", "serve", "--yes"]) == 0
    assert command_of(shop)[-4:] == ["--", "/start.sh", "serve", "--yes"]


def test_bare_name_is_found_in_the_namespace_of_the_agents(shop, tmp_path, capsys):
    (tmp_path / "config").write_text(kubeconfig(shop.port, {"token": "mine"}, namespace="default"))
    assert run(["adopt", "jobs", "-n", "shop"]) == 2
    assert "shop/jobs" in capsys.readouterr().out


def test_leader_service_follows_the_election_as_long_as_the_adoption_lasts(shop, capsys):
    shop.world.services = [service(), leader_service()]
    assert run(["adopt", "shop/jobs"]) == 2
    assert re.search("jobs-leader.*raftq.io/follow=election/jobs", capsys.readouterr().out)
    assert shop.world.services[1] == leader_service()
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    assert shop.world.services[1]["metadata"]["annotations"] == {"raftq.io/follow": "election/jobs"}
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 0
    assert not shop.world.services[1]["metadata"].get("annotations")


def test_denied_pod_prevents_an_adoption_an_update_and_a_removal(shop, capsys):
    def deny_pods(manifest):
        if manifest["kind"] == "Pod":
            raise error_for_status(400, "denied by a policy")

    def check_refusal(*options):
        generation, shop.world.admit = shop.world.deployment["metadata"]["generation"], deny_pods
        assert run(["adopt", "shop/jobs", "--yes", *options]) == 1
        assert "denied by a policy" in capsys.readouterr().err
        assert shop.world.deployment["metadata"]["generation"] == generation
        shop.world.admit = lambda manifest: None

    check_refusal()
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    check_refusal("--stop-signal", "QUIT")
    check_refusal("--remove")


@pytest.mark.parametrize("options", [[], ["--json"]])
def test_warnings_come_before_the_question(shop, capsys, monkeypatch, options):
    shop.world.forbidden = {("create", "pods")}
    monkeypatch.setattr(sys, "stdin", io.StringIO("no\n"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert run(["adopt", "shop/jobs", *options]) == 1
    assert re.search("(?s)dry run.*Type yes", capsys.readouterr().out)


def test_program_that_is_down_after_the_rollback_has_its_own_exit_code(shop, capsys, snapshot):
    refused = {"name": "jobs", "state": {"waiting": {"reason": "ImagePullBackOff", "message": "not found"}}}
    shop.world.status_of = lambda pod: {"conditions": [], "containerStatuses": [refused]}
    assert run(["adopt", "shop/jobs", "--yes"]) == 6
    snapshot(re.sub(r"jobs-\d+-\d+", "POD", capsys.readouterr().err))


def test_refused_deletion_of_the_history_does_not_undo_the_adoption(shop, capsys, monkeypatch, snapshot):
    def refuse(*_):
        raise error_for_status(403, "denied by a policy")

    monkeypatch.setattr(shop.world, "_delete", refuse)
    assert run(["adopt", "shop/jobs", "--yes"]) == 4
    snapshot(capsys.readouterr().err)
    assert election_of(shop.world.deployment["spec"]["template"])


@pytest.mark.parametrize(("name", "code"), [(" Metrics ", 0), ("", 1)])
def test_container_is_named_as_people_type_it(open_shop, name, code):
    open_shop(deployment(container(), container("metrics")))
    assert run(["adopt", "shop/jobs", "--container", name, "--print"]) == code


def test_chart_gets_what_to_commit(open_shop, capsys, snapshot):
    shop = open_shop(deployment(metadata=HELM))
    assert run(["adopt", "shop/jobs", "--yes"]) == 1
    shown = capsys.readouterr().out
    assert "Helm" in shown
    snapshot(shown.splitlines()[0])
    assert "    spec:\n      replicas: 0\n" in shown
    assert run(["adopt", "shop/jobs", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["steps"][0]["patch"]["spec"] == {"replicas": 0}
    assert shop.world.deployment["metadata"]["generation"] == 1


def test_file_of_the_deployment_is_printed_with_the_guard(open_shop, capsys):
    file = {"kind": "Deployment", "spec": {"template": {"spec": {"containers": [{"name": "jobs", "image": "a"}]}}}}
    shop = open_shop(deployment(metadata={"annotations": {LAST_APPLIED: json.dumps(file)}}))
    assert run(["adopt", "shop/jobs", "--print"]) == 0
    before, warning = capsys.readouterr()
    assert "without --print" in warning
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    assert "raftq --namespace shop adopt shop/jobs --print" in capsys.readouterr().out
    assert run(["adopt", "shop/jobs", "--print"]) == 0
    assert capsys.readouterr() == (before, "")
    printed = yaml.safe_load(before)["spec"]
    assert printed["template"]["spec"]["containers"][0]["image"] == "example/jobs:1", "the image that runs"
    assert election_of(printed["template"]) == election_of(shop.world.deployment["spec"]["template"])


def test_file_is_printed_again_after_the_guarded_one_was_applied(shop, capsys):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--print"]) == 0
    printed = capsys.readouterr().out
    assert re.match("# .*raftq --namespace shop adopt shop/jobs", printed)
    shop.world.deployment["metadata"]["annotations"][LAST_APPLIED] = json.dumps(yaml.safe_load(printed))
    assert run(["adopt", "shop/jobs", "--print"]) == 0
    assert capsys.readouterr().out == printed


def test_option_is_part_of_the_printed_file_of_an_adopted_deployment(shop, capsys):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--print", "--stop-signal", "QUIT"]) == 0
    assert "SIGQUIT" in capsys.readouterr().out


def test_original_manifest_is_printed_without_a_change(shop, capsys):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--remove", "--print"]) == 0
    printed = yaml.safe_load(capsys.readouterr().out)["spec"]
    assert (printed.get("replicas", 1), election_of(printed["template"])) == (1, None)
    assert election_of(shop.world.deployment["spec"]["template"]) is not None


def test_adoption_is_not_undone_while_only_an_earlier_revision_is_ready(shop, capsys, monkeypatch):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    read_revision = recreate.RecreateRollout.read_revision

    async def after_a_failed_trial(rollout):
        seen = await read_revision(rollout)
        return goals.Observation(seen.replicas, pods=[], old_pods=seen.pods)

    monkeypatch.setattr(recreate.RecreateRollout, "read_revision", after_a_failed_trial)
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 1
    assert "rollout undo" in capsys.readouterr().err
    assert election_of(shop.world.deployment["spec"]["template"]) is not None


def test_plan_does_not_show_the_headers_of_a_probe(open_shop, capsys):
    request = {"port": 80, "httpHeaders": [{"name": "Authorization", "value": "hunter2"}]}
    open_shop(deployment(container(livenessProbe={"httpGet": request}, readinessProbe={"httpGet": request})))
    run(["adopt", "shop/jobs"])
    shown = capsys.readouterr().out
    assert "moves into --probes" in shown
    assert "hunter2" not in shown


def test_deletion_of_revisions_and_several_unguarded_pods_are_told(open_shop, capsys, snapshot):
    open_shop(deployment(replicas=3))
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    assert "kubectl rollout undo" in capsys.readouterr().out
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 0
    result = capsys.readouterr().out.splitlines()[-1]
    assert "3" in result
    snapshot(result)


def test_printed_file_has_the_command_that_was_released_since(open_shop, capsys):
    file = deployment(container(command=None, args=["serve"]))
    shop = open_shop(merge(file, {"metadata": {"annotations": {LAST_APPLIED: json.dumps(file)}}}))
    assert run(["adopt", "shop/jobs", "--yes", "--", "/start.sh", "serve"]) == 0
    shop.world.deployment["spec"]["template"]["spec"]["containers"][0]["command"].append("--faster")
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--print", "--json"]) == 0
    (printed,) = json.loads(capsys.readouterr().out)["spec"]["template"]["spec"]["containers"]
    assert (printed["command"][-4:], printed.get("args")) == (["--", "/start.sh", "serve", "--faster"], None)


def test_file_that_the_server_applies_is_mentioned_in_json(open_shop, capsys):
    open_shop(deployment(metadata={"managedFields": [written_by("kubectl", operation="Apply")]}))
    assert run(["adopt", "shop/jobs", "--yes", "--json"]) == 0
    notes = json.loads(capsys.readouterr().out)["notes"]
    assert sum("raftq --namespace shop adopt shop/jobs --print" in each for each in notes) == 1
    assert any("kubectl rollout undo" in each for each in notes)


@pytest.mark.parametrize(
    ("scaler", "named"),
    [(autoscaler(minReplicas=2), "2"), (autoscaler(labels={"scaledobject.keda.sh/name": "queue"}), "queue")],
    ids=["two replicas", "KEDA"],
)
def test_guard_stays_while_an_autoscaler_would_run_it_twice(shop, capsys, scaler, named, snapshot):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    shop.beside["horizontalpodautoscalers"] = [scaler]
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 1
    error = capsys.readouterr().err
    assert named in error
    snapshot(error)
    assert election_of(shop.world.deployment["spec"]["template"])


def test_removal_names_what_still_counts_on_the_guard(shop, capsys, snapshot):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    shop.world.deployment["metadata"]["annotations"][LAST_APPLIED] = json.dumps(shop.world.deployment)
    shop.world.services = [service(), leader_service(**{"raftq.io/follow": "election/jobs"})]
    shop.beside["horizontalpodautoscalers"] = [autoscaler(minReplicas=1, maxReplicas=2)]
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 0
    shown = capsys.readouterr().out
    notes = [line for line in shown.splitlines() if line.startswith(" · ")]
    assert len(notes) == 3
    assert "jobs-leader" in shown
    snapshot("\n".join(notes))


def test_removal_says_that_a_stopped_program_is_stopped_again(open_shop, capsys, snapshot):
    open_shop(deployment(replicas=0))
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 0
    snapshot(capsys.readouterr().out.splitlines()[-1])


def test_pod_on_a_lost_node_is_named_before_anything_changes(shop, capsys, monkeypatch, snapshot):
    monkeypatch.setattr(recreate, "_GRACE_S", 0.01)
    shop.world.deployment["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 0
    (lost,) = shop.world.pods
    shop.world.end(shop.world.pods[lost], 1000)
    assert run(["adopt", "shop/jobs", "--yes"]) == 1
    error = capsys.readouterr().err
    assert f"delete pod --force {lost}" in error
    snapshot(error, {lost: "POD"})
    assert shop.world.deployment["metadata"]["generation"] == 1


@pytest.mark.parametrize(
    ("arguments", "code", "named"),
    [
        (["shop/jobs/x"], 2, "NAMESPACE/NAME"),
        (["shop/job"], 1, "NAMESPACE/NAME"),
        (["shop/jobs", "--container", "web"], 1, "web"),
        (["shop/jobs", "--remove"], 1, "jobs"),
        (["shop/jobs", "--remove", "--trial", "5"], 2, "'--remove'"),
        (["shop/jobs", "--trial", "nan"], 2, "'--trial'"),
    ],
    ids=["three parts", "unknown name", "unknown container", "not adopted", "remove and trial", "trial"],
)
def test_mistake_is_explained(shop, capsys, arguments, code, named, snapshot):
    assert run(["adopt", *arguments]) == code
    error = capsys.readouterr().err
    assert named in error
    if code == 1:  # the text of a usage error is partly that of typer
        snapshot(error)


def test_service_of_the_pods_is_a_reason_to_refuse(shop, capsys):
    shop.world.services = [service()]
    assert run(["adopt", "shop/jobs", "--yes"]) == 1
    assert "raftq --namespace shop services create shop/jobs --apply" in capsys.readouterr().err


def test_one_of_several_releases_of_the_agents_must_be_chosen(shop, capsys, snapshot):
    shop.agents.append(shop.agents[0] | {"metadata": shop.agents[0]["metadata"] | {"namespace": "raftq"}})
    assert run(["adopt", "shop/jobs"]) == 1
    assert re.search("shop/raftq, raftq/raftq.*--namespace", capsys.readouterr().err)
    labels = shop.agents[0]["metadata"]["labels"] | {"app.kubernetes.io/instance": "other"}
    shop.agents[1] = merge(shop.agents[0], {"metadata": {"labels": labels}, "spec": {"selector": labels}})
    assert run(["adopt", "shop/jobs"]) == 1
    assert re.search("shop/raftq, shop/other.*--release", capsys.readouterr().err)
    shop.agents.clear()
    assert run(["adopt", "shop/jobs"]) == 1
    snapshot(capsys.readouterr().err)


def test_program_that_does_not_start_runs_as_before(shop, capsys, snapshot):
    shop.world.trial_outcome = "failed"
    assert run(["adopt", "shop/jobs", "--yes"]) == 1
    error = capsys.readouterr().err
    assert "no agent" in error
    snapshot(error)
    shop.world.settle()
    assert shop.world.deployment["spec"] == deployment()["spec"]


def test_interruption_says_how_to_go_on(shop, capsys):
    """Somebody else has changed it."""

    def scale_up(number):
        shop.world.deployment["spec"]["replicas"] = shop.world.deployment["spec"]["replicas"] or 1

    shop.world.after_request = scale_up
    assert run(["adopt", "shop/jobs", "--yes"]) == 4
    assert re.search(
        "Do not use kubectl rollout undo.*raftq --namespace shop adopt shop/jobs --remove", capsys.readouterr().err
    )


@pytest.fixture(scope="module")
def ca(tmp_path_factory):
    return HttpCertificate(tmp_path_factory.mktemp("tls")).ca.read_text()


def command_of(shop):
    return find_container(shop.world.deployment, "jobs")["command"]


def test_small_role_suffices_to_adopt_and_release_with_hardened_agents(shop, ca, capsys):
    shop.harden(ca)
    assert run(["--namespace", "shop", "adopt", "shop/jobs", "--print"]) == 0
    assert yaml.safe_load(capsys.readouterr().out)["spec"]["template"]["metadata"]["annotations"][CA_ANNOTATION] == ca
    assert run(["--namespace", "shop", "adopt", "shop/jobs", "--yes", "--stop-signal", " quit"]) == 0
    assert re.search("--server https://raftq.shop.svc:7480 .*--stop-signal SIGQUIT", shlex.join(command_of(shop)))
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 0
    assert shop.world.deployment["spec"] == deployment()["spec"]


def test_plan_shows_the_changed_part_of_a_long_command(shop, ca, capsys):
    shop.harden(ca)
    assert run(["--namespace", "shop", "adopt", "shop/jobs", "--yes"]) == 0
    capsys.readouterr()
    assert run(["--namespace", "shop", "adopt", "shop/jobs", "--yes", "--stop-signal", "SIGQUIT"]) == 0
    assert f"→  {shlex.join(command_of(shop))}" in capsys.readouterr().out


def test_account_without_the_small_role_is_told_its_name(shop, capsys):
    shop.agents = None
    assert run(["--namespace", "shop", "adopt", "shop/jobs"]) == 1
    assert "raftq-cli" in capsys.readouterr().err


def test_second_run_switches_to_tls_by_a_rollout(shop, ca, capsys):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    old_pods, generation = {*shop.world.pods}, shop.world.deployment["metadata"]["generation"]
    shop.harden(ca)
    assert run(["adopt", "shop/jobs"]) == 2
    shown = capsys.readouterr().out
    assert all(value in shown for value in ("https://raftq.shop.svc:7480", "downwardAPI"))
    assert run(["adopt", "shop/jobs", "--yes", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["updated"]
    assert "https://raftq.shop.svc:7480" in command_of(shop)
    assert (old_pods & {*shop.world.pods}, shop.world.most_programs) == (set(), 1)
    assert run(["adopt", "shop/jobs", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {
        "deployment": "shop/jobs",
        "deleted": [],
        "updated": False,
        "notes": [],
    }
    assert shop.world.deployment["metadata"]["generation"] == generation + 1


def test_chart_gets_the_patch_that_switches_to_tls(shop, ca, capsys):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    shop.world.deployment["metadata"]["annotations"] = HELM["annotations"]
    shop.harden(ca)
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--yes"]) == 1
    shown = capsys.readouterr().out
    assert all(value in shown for value in ("Helm", "https://raftq.shop.svc:7480", f"{CA_ANNOTATION}: |"))
    assert "http://raftq.shop:7480" in command_of(shop)


@pytest.mark.parametrize(
    ("is_hardened", "option", "code", "named"),
    [
        (True, "--ca-configmap= Bundle/root.PEM ", 0, "root.PEM"),
        (True, "--ca-configmap=bundle", 1, "root.PEM"),
        (True, "--ca-configmap=missing", 1, "missing"),
        (True, "--ca-configmap=a/b/c", 2, "NAME/KEY"),
        (False, "--ca-configmap=bundle/root.PEM", 1, "tls.enabled"),
        (False, "--stop-signal=KILL", 2, "SIGQUIT"),
    ],
)
def test_config_map_and_signal_are_checked_first(shop, ca, capsys, is_hardened, option, code, named):
    shop.config_maps["bundle"] = {"root.PEM": ca}
    if is_hardened:
        shop.harden(ca)
    assert run(["adopt", "shop/jobs", "--print", option]) == code
    assert named in capsys.readouterr()[bool(code)]


def label_version(found, version):
    found["metadata"]["labels"] = found["metadata"].get("labels", {}) | {"app.kubernetes.io/version": version}


@pytest.mark.parametrize("is_adopted", [False, True], ids=["first adoption", "update"])
@pytest.mark.parametrize("options", [["--yes"], ["--yes", "--stop-signal", "QUIT"], ["--print"]], ids=" ".join)
def test_unsupported_agents_are_refused_before_any_change(shop, capsys, is_adopted, options):
    if is_adopted:
        assert run(["adopt", "shop/jobs", "--yes"]) == 0
    before = copy.deepcopy(shop.world.deployment["spec"])
    label_version(shop.agents[0], "0.14.0")
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", *options]) == 1
    printed, error = capsys.readouterr()
    assert (printed, "0.14.0" in error, OLDEST_SUPPORTED in error) == ("", True, True)
    assert shop.world.deployment["spec"] == before


def test_adoption_is_undone_although_the_agents_are_unsupported(shop):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    label_version(shop.agents[0], "0.2.0")
    assert run(["adopt", "shop/jobs", "--remove", "--print"]) == 0
    assert run(["adopt", "shop/jobs", "--remove", "--yes"]) == 0
    assert shop.world.deployment["spec"] == deployment()["spec"]


def test_version_in_the_users_pod_labels_is_not_taken_for_that_of_raftq(shop):
    label_version(shop.agents[0], OLDEST_SUPPORTED)
    for pod in shop.pods:
        label_version(pod, "0.1.0")
    assert run(["adopt", "shop/jobs", "--print"]) == 0


@pytest.mark.parametrize(("on_outage", "may_watch_pods"), [("keep", False), ("keep", True), ("stop", False)])
def test_missing_permission_for_keep_is_told(shop, capsys, on_outage, may_watch_pods):
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    command_of(shop)[2:2] = ["--on-outage", on_outage]
    shop.world.may_watch_pods, shop.pods[0]["spec"]["serviceAccountName"] = may_watch_pods, "agents"
    capsys.readouterr()
    assert run(["adopt", "shop/jobs"]) == 0
    shown = capsys.readouterr().out
    assert ("--serviceaccount=shop:agents" in shown) == (on_outage == "keep" and not may_watch_pods)


def test_suggested_commands_repeat_the_kubeconfig(open_shop, capsys, monkeypatch, tmp_path):
    shop = open_shop(deployment(metadata={"managedFields": [written_by("kubectl", operation="Apply")]}))
    option = ["--kubeconfig", str(tmp_path / "config")]
    adopt, options = [*option, "adopt", "shop/jobs"], f"{shlex.join(option)} --namespace shop"
    assert run([*adopt, "--yes"]) == 0
    assert f"raftq {options} adopt shop/jobs --print" in capsys.readouterr().out
    command_of(shop)[2:2] = ["--on-outage", "keep"]
    shop.world.may_watch_pods = False
    assert run(adopt) == 0
    assert f"kubectl {options} create role" in capsys.readouterr().out

    async def after_a_failed_trial(rollout):
        return goals.Observation(2, pods=[], old_pods=await rollout.pods())

    monkeypatch.setattr(recreate.RecreateRollout, "read_revision", after_a_failed_trial)
    assert run([*adopt, "--remove", "--yes"]) == 1
    assert f"kubectl {options} rollout undo" in capsys.readouterr().err


def test_printed_manifest_does_not_name_the_kubeconfig(shop, capsys, tmp_path):
    assert run(["--kubeconfig", str(tmp_path / "config"), "adopt", "shop/jobs", "--print"]) == 0
    assert "--kubeconfig" not in capsys.readouterr().out


def test_refused_update_names_the_replica_sets_that_were_deleted(shop, capsys, monkeypatch):
    (unwrapped,) = shop.world.replica_sets.values()
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    name = unwrapped["metadata"]["name"]
    shop.world.replica_sets[name] = unwrapped

    def refuse(*_):
        raise error_for_status(403, "denied by a policy")

    monkeypatch.setattr(shop.world, "_replace", refuse)
    assert run(["adopt", "shop/jobs", "--yes", "--json", "--stop-signal", "QUIT"]) == 1
    assert re.search(f"{name}.*denied by a policy", capsys.readouterr().err)
    assert name not in shop.world.replica_sets


def test_cancelled_update_mentions_that_replica_sets_were_deleted(shop, capsys, monkeypatch):
    (unwrapped,) = shop.world.replica_sets.values()
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    shop.world.replica_sets[unwrapped["metadata"]["name"]] = unwrapped
    monkeypatch.setattr(sys, "stdin", io.StringIO("yes\nno\n"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert run(["adopt", "shop/jobs", "--stop-signal", "QUIT"]) == 1
    assert "ReplicaSets" in capsys.readouterr().err


def test_patch_for_a_chart_does_not_contain_its_args(open_shop, image, capsys):
    open_shop(deployment(container(command=None, args=["--token=hunter2"]), metadata=HELM))
    assert run(["adopt", "shop/jobs", "--json"]) == 1
    (patched,) = json.loads(capsys.readouterr().out)["steps"][1]["patch"]["spec"]["template"]["spec"]["containers"]
    assert (patched["command"][-2:], "args" in patched) == (["/start.sh", "serve"], False)


def test_denied_pod_of_a_chart_is_an_obstacle_in_the_advice(open_shop, capsys):
    def deny(manifest):
        assert manifest["spec"]["initContainers"][0]["name"] == "raftq"
        raise error_for_status(403, "denied by a policy")

    open_shop(deployment(metadata=HELM)).world.admit = deny
    assert run(["adopt", "shop/jobs", "--json"]) == 1
    advice = json.loads(capsys.readouterr().out)
    assert advice.keys() == {"writer", "steps", "notes"}
    assert re.match("Fix this first.*denied by a policy", advice["notes"][0])


def outage_options(manifest):
    options = read_options(find_container(manifest, "jobs"))
    return " ".join(word for each in options if each.name in ("--lease", "--on-outage") for word in each)


def test_lease_and_outage_mode_are_set_and_replace_each_other(shop):
    for given, code, expected in [
        ("--lease 5", 0, "--lease 5"),
        ("--trial 5", 0, "--lease 5"),
        ("--on-outage Keep", 0, "--on-outage keep"),
        ("--lease 20", 1, "--on-outage keep"),
        ("--lease 20 --on-outage stop", 0, "--lease 20"),
    ]:
        assert run(["adopt", "shop/jobs", "--yes", *given.split()]) == code
        assert outage_options(shop.world.deployment) == expected
    assert shop.world.most_programs == 1


def test_printed_manifest_has_the_new_outage_mode(shop, capsys):
    assert run(["adopt", "shop/jobs", "--yes", "--lease", "5"]) == 0
    capsys.readouterr()
    assert run(["adopt", "shop/jobs", "--print", "--on-outage", "keep"]) == 0
    assert outage_options(yaml.safe_load(capsys.readouterr().out)) == "--on-outage keep"


def test_plan_for_keep_names_the_permission(shop, capsys):
    assert run(["adopt", "shop/jobs", "--on-outage", "keep"]) == 2
    assert "rbac.singletonNamespaces" in capsys.readouterr().out


@pytest.mark.parametrize(
    "given", ["--lease 4", "--lease nan", "--on-outage wait", "--lease 5 --on-outage keep", "--remove --on-outage stop"]
)
def test_invalid_outage_options_change_nothing(shop, capsys, given):
    assert run(["adopt", "shop/jobs", "--yes", *given.split()]) == 2
    assert given.split()[0] in capsys.readouterr().err
    assert shop.world.deployment["metadata"]["generation"] == 1


def test_refusal_suggests_a_command_for_the_chosen_context(shop, capsys):
    shop.world.deployment["spec"]["paused"] = True
    assert run(["adopt", "shop/jobs", "--context=here", "--user", "me"]) == 1
    assert "kubectl --context here --user me --namespace shop rollout resume" in capsys.readouterr().err


@pytest.mark.parametrize("self_signed", [True, False])
def test_certificate_that_is_its_own_ca_gets_a_warning(shop, ca, capsys, monkeypatch, self_signed):
    monkeypatch.setattr(RemoteCluster, "agent_tls", lambda _: ReleaseTls(True, ca=ca, self_signed=self_signed))
    assert run(["adopt", "shop/jobs", "--yes"]) == 0
    assert (SELF_SIGNED_REMEDY in capsys.readouterr().err) == self_signed
