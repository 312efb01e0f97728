import json
import os
import re
import sys
import tarfile
from base64 import b64encode
from urllib.parse import urlsplit

import pytest
import yaml

from raftq_k8s.cli.app import KUBECTL_PLUGIN, run
from raftq_k8s.cli.common.suggestions import selected
from tests.support.cli import listed_node_proxies as proxies
from tests.support.cli.cluster_views import endpoint_slice
from tests.support.cli.fake_pods_api import FakePodsApi, kubeconfig, pod
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    LABELS,
    RUNNING,
    condition,
    container,
    event,
    metadata,
    statefulset,
    terminated,
)
from tests.support.cli.stuck_objects import pod as crashed_pod

ORDERS = {"metadata": {"name": "orders"}, "spec": {"selector": {"app": "orders"}, "ports": [{"port": 80}]}}


@pytest.fixture
def api(node, monkeypatch, tmp_path, capsys):
    """Yield a fake Kubernetes API that the kubeconfig points to. Its pods forward to an agent that has a leader."""
    monkeypatch.setenv("RAFTQ_SERVER", node.url)
    assert run(["data", "replace", "{}"]) == 0
    api = FakePodsApi(urlsplit(node.guarded_url).port)
    file = tmp_path / "kubeconfig"
    file.write_text(kubeconfig(api.port, {"token": "mine"}))
    monkeypatch.setenv("KUBECONFIG", str(file))
    for name in ("RAFTQ_SERVER", "RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE"):
        monkeypatch.setenv(name, "")
    api.kubeconfig = file
    capsys.readouterr()
    yield api
    api.stop()


def test_status_reaches_a_pod_by_a_forwarded_port(api, capsys):
    assert run(["--namespace", "shop", "status", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["leader"] == "a-0"
    assert api.connections[0] == ("portforward", "raftq-0")
    assert api.bearers == {"Bearer mine"}


def test_writes_take_the_token_from_the_secret_of_the_release(api, capsys):
    assert run(["--release", "raftq", "data", "put", "colour", '"blue"']) == 0
    assert run(["--release", "raftq", "data", "get", "colour"]) == 0
    assert capsys.readouterr().out.endswith('"blue"\n')


def test_token_of_the_shell_is_not_sent_to_the_chosen_cluster(api, monkeypatch):
    monkeypatch.setenv("RAFTQ_TOKEN", "of-another-cluster")
    assert run(["-n", "shop", "data", "put", "colour", '"blue"']) == 0
    api.secret = None
    monkeypatch.setenv("RAFTQ_TOKEN", "wrong")
    assert run(["-n", "shop", "data", "put", "colour", '"blue"']) == 1


def test_kubectl_plugin_uses_the_kubeconfig_without_options(api, capsys, monkeypatch):
    monkeypatch.setattr(sys, "argv", [f"/usr/bin/{KUBECTL_PLUGIN}", "status"])
    assert run(["status"]) == 0
    assert "● a-0" in capsys.readouterr().out


def test_server_names_a_single_pod(api, capsys):
    assert run(["-n", "shop", "status", "--server", "raftq-2"]) == 0
    assert api.connections == [("portforward", "raftq-2")] * len(api.connections)
    for server in ("mail-0", "http://127.0.0.1:7480", "http://raftq-1.raftq-headless.staging:7480"):
        assert run(["-n", "shop", "status", "--server", server]) == 2
        assert server in capsys.readouterr().err
    assert run(["-n", "shop", "status", "--server", "http://raftq-1.raftq-headless.shop.svc:7480"]) == 0


@pytest.mark.parametrize("command", [["drain"], ["recover", "--yes"]])
def test_commands_for_one_agent_want_its_name(api, capsys, command):
    assert run(["-n", "shop", *command]) == 2
    assert re.search("--server.*raftq-0", capsys.readouterr().err)
    assert api.connections == []


def test_account_that_may_only_read_gets_answers_through_the_api(api, capsys):
    api.allowed = {("get", "proxy")}
    api.secret = None
    assert run(["-n", "shop", "status"]) == 0
    assert "● a-0" in capsys.readouterr().out
    assert {way for way, _ in api.connections} == {"proxy"}
    for command in (["put", "colour", '"blue"'], ["get"]):
        assert run(["-n", "shop", "data", *command]) == 1
        assert "pods/portforward" in capsys.readouterr().err


@pytest.mark.slow
def test_backup_through_the_api_is_complete_or_an_error(api, node, capsys, tmp_path):
    api.allowed = {("get", "proxy")}
    assert run(["-n", "shop", "snapshot", "save", str(tmp_path / "whole")]) == 1  # the API server removes the token
    api.http_port = urlsplit(node.url).port
    assert run(["-n", "shop", "snapshot", "save", str(tmp_path / "whole"), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["applied_index"] > 0
    api.cut_after = 100
    assert run(["-n", "shop", "snapshot", "save", str(tmp_path / "cut")]) != 0
    assert not (tmp_path / "cut").exists()


def test_pod_that_cannot_be_reached_makes_way_for_the_next(api):
    api.unreachable = {"raftq-0"}
    assert run(["-n", "shop", "data", "put", "colour", '"blue"']) == 0
    assert {pod for _, pod in api.connections} >= {"raftq-0", "raftq-1"}


def test_pod_in_which_nothing_listens_makes_way_for_the_next(api, capsys):
    api.silent = {"raftq-0"}
    assert run(["-n", "shop", "members", "remove", "a-7"]) == 1
    assert "a-7" in capsys.readouterr().err
    assert {pod for _, pod in api.connections} >= {"raftq-0", "raftq-1"}


def test_pod_whose_connection_is_garbled_makes_way_for_the_next(api, caplog):
    api.garbled = {"raftq-0"}
    assert run(["-n", "shop", "status"]) == 0
    assert {pod for _, pod in api.connections} >= {"raftq-0", "raftq-1"}
    assert caplog.messages == []


def test_options_of_kubectl_may_follow_the_command(api):
    assert run(["status", "-n", "shop"]) == 0
    assert run(["data", "put", "colour", '"blue"', "--context=here"]) == 0


def test_account_that_sees_only_pods_gets_what_they_tell(api, capsys, snapshot):
    api.allowed = set()
    assert run(["-n", "shop", "status"]) == 0
    output = capsys.readouterr()
    snapshot(output.err)
    verdict, _, title, *_ = output.out.strip().splitlines()
    assert verdict.endswith("the leader raftq-1")
    assert re.search("c1.*3.*7.*raftq-1", title)
    snapshot(title)
    assert [line.split()[:3] for line in output.out.splitlines() if "raftq-2" in line] == [["✗", "raftq-2", "away"]]
    assert run(["-n", "shop", "history"]) == 1
    assert "pods/proxy" in capsys.readouterr().err
    assert api.connections == []


@pytest.mark.parametrize("command", ["elections", "services"])
def test_account_that_sees_only_pods_is_told_the_right_to_read(api, capsys, command):
    api.allowed = set()
    assert run(["-n", "shop", command]) != 0
    [line] = capsys.readouterr().err.splitlines()
    assert "pods/proxy" in line


def test_exec_plugin_brings_the_credentials(api):
    status = {"token": "fresh"}
    credentials = {"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": status}
    plugin = {"apiVersion": credentials["apiVersion"], "command": "echo", "args": [json.dumps(credentials)]}
    api.kubeconfig.write_text(kubeconfig(api.port, {"exec": plugin}))
    assert run(["-n", "shop", "status"]) == 0
    assert api.bearers == {"Bearer fresh"}


def test_exec_plugin_does_not_inherit_the_token_of_the_agents(api, tmp_path):
    status = {"token": "mine", "expirationTimestamp": "2020-01-01T00:00:00Z"}  # so that the plugin runs again
    credentials = {"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "status": status}
    log = tmp_path / "log"
    script = f"echo \"token=$RAFTQ_TOKEN\" >> {log}; echo '{json.dumps(credentials)}'"
    plugin = {"apiVersion": credentials["apiVersion"], "command": "sh", "args": ["-c", script]}
    api.kubeconfig.write_text(kubeconfig(api.port, {"exec": plugin}))
    assert run(["-n", "shop", "data", "put", "colour", '"blue"']) == 0
    first, *later = log.read_text().split()
    assert (first, set(later)) == ("token=", {"token="})


@pytest.mark.parametrize("has_secret", [True, False])
@pytest.mark.parametrize("variable", ["RAFTQ_ADMIN_TOKEN_FILE", "RAFTQ_TOKEN_FILE"])
def test_secret_ranks_between_the_option_and_the_variables(api, node, monkeypatch, tmp_path, variable, has_secret):
    wrong = tmp_path / "wrong"
    wrong.write_text("of-another-cluster")
    monkeypatch.setenv("RAFTQ_SERVER", "http://127.0.0.1:1")
    monkeypatch.setenv("RAFTQ_TOKEN", "of-another-cluster")
    monkeypatch.setenv(variable, str(wrong if has_secret else node.token_file))
    if not has_secret:
        api.secret = None
    before = dict(os.environ)
    write = ["-n", "shop", "data", "put", "colour", '"blue"']
    assert run(write) == 0
    assert run([*write, "--token-file", str(wrong)]) == 1
    assert dict(os.environ) == before


def test_value_that_looks_like_an_option_selects_no_context(api):
    assert run(["-n", "shop", "data", "get", "--prefix", "--context=nowhere"]) == 0


def test_report_redacts_the_tokens_of_the_secret_and_of_the_environment(api, monkeypatch, tmp_path):
    def store(token):
        api.secret = {"data": {"token": b64encode(token.encode()).decode()}}

    async def collect_during_a_rotation(*_):
        store("after-rotation")
        await selected().remote.token.find_again()
        return {"members/a-0/log.txt": "before-rotation after-rotation of-the-shell of-the-file harmless"}

    store("before-rotation")
    (tmp_path / "token").write_text("of-the-file")
    monkeypatch.setenv("RAFTQ_TOKEN", "of-the-shell")
    monkeypatch.setenv("RAFTQ_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setattr("raftq_k8s.cli.report.collect", collect_during_a_rotation)
    assert run(["-n", "shop", "report", str(tmp_path / "report.tar.gz")]) == 0
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        [log] = archive.getmembers()
        assert archive.extractfile(log).read().split() == [b"[removed]"] * 4 + [b"harmless"]


@pytest.mark.parametrize(
    ("options", "named"),
    [
        (["--context", "nowhere"], "nowhere.*--context.*here, away"),
        (["--release", "mail"], "mail.*shop.*--release.*raftq"),
    ],
)
def test_wrong_choice_is_explained(api, capsys, options, named):
    assert run([*options, "status"]) == 3
    assert re.search(named, capsys.readouterr().err)


def test_unreachable_api_is_named(api, capsys, closed_address):
    api.kubeconfig.write_text(kubeconfig(api.port, {"token": "mine"}, away=closed_address))
    assert run(["--context", "away", "status"]) == 3
    assert f"http://{closed_address}" in capsys.readouterr().err


def test_namespace_without_any_release_is_explained(api, capsys):
    api.pods.clear()
    assert run(["--release", "mail", "status"]) == 3
    assert re.search("mail.*shop.*--namespace", capsys.readouterr().err)


def test_one_of_several_releases_must_be_chosen(api, capsys):
    api.pods.append(pod("mail-0", release="mail"))
    assert run(["-n", "shop", "status"]) == 3
    assert re.search("--release.*mail, raftq", capsys.readouterr().err)
    assert run(["-n", "shop", "--release", "raftq", "status"]) == 0


def sidecar_pod(name):
    found = pod(name)
    found["metadata"]["labels"] = {"raftq.io/sidecar": "store", "app.kubernetes.io/instance": "of-the-application"}
    return found


def test_agents_in_a_users_statefulset_are_found(api):
    api.pods[:] = [sidecar_pod("store-0")]
    assert run(["-n", "shop", "status"]) == 0
    assert api.connections[0] == ("portforward", "store-0")


def test_users_statefulset_beside_a_release_is_chosen_by_its_name(api, capsys):
    api.pods.append(sidecar_pod("store-0"))
    assert run(["-n", "shop", "status"]) == 3
    assert re.search("--release.*raftq, store", capsys.readouterr().err)
    assert run(["-n", "shop", "--release", "store", "status"]) == 0
    assert set(api.connections) == {("portforward", "store-0")}


def test_missing_credentials_are_named(api, capsys, snapshot):
    api.kubeconfig.write_text(kubeconfig(api.port, {}))
    assert run(["-n", "shop", "status"]) == 3
    snapshot(capsys.readouterr().err, {str(api.port): "PORT"})


def test_unusable_kubeconfig_is_named(api, capsys, snapshot):
    api.kubeconfig.write_text("")
    assert run(["-n", "shop", "status"]) == 3
    snapshot(capsys.readouterr().err, {str(api.kubeconfig): "KUBECONFIG"})


def test_commands_without_a_cluster_refuse_its_options(api, capsys):
    assert run(["-n", "shop", "certs", "pki"]) == 2
    assert re.search("certs.*--namespace.*raftq certs --help", capsys.readouterr().err)


def test_leader_service_is_printed_and_created_with_the_ports_of_its_source(api, capsys):
    port = {"name": "http", "port": 80, "targetPort": 8080}
    api.services["orders"] = {"metadata": {"name": "orders"}, "spec": {"selector": {"app": "orders"}, "ports": [port]}}
    assert run(["services", "create", "orders"]) == 0
    printed = yaml.safe_load(capsys.readouterr().out)
    assert "orders-leader" not in api.services
    assert run(["services", "create", "orders", "--namespace", "shop", "--apply"]) == 0
    assert api.services["orders-leader"] == printed
    assert printed["spec"]["ports"] == [port]


def test_leader_service_needs_no_raftq_in_its_namespace(api, capsys):
    api.pods = []
    api.services["orders"] = ORDERS
    assert run(["services", "create", "orders", "-n", "shop", "--kubeconfig", str(api.kubeconfig)]) == 0
    assert run(["--namespace", "nowhere", "services", "create", "orders"]) == 1


def test_leader_service_is_not_created_twice(api, capsys):
    api.services["orders"] = ORDERS
    assert run(["services", "create", "orders", "--apply"]) == 0
    assert run(["services", "create", "orders", "--apply"]) == 1
    assert 'services "orders-leader" already exists' in capsys.readouterr().err


@pytest.mark.parametrize(
    ("command", "agents"),
    [
        ("services create shop/orders", "AGENTS_NAMESPACE"),
        ("services create orders -n shop", "AGENTS_NAMESPACE"),
        ("-n shop services create orders", "AGENTS_NAMESPACE"),
        ("-n raftq services create orders -n shop", "raftq"),
        ("-n raftq services create shop/orders", "raftq"),
        ("services create shop/orders -n raftq", "raftq"),
    ],
)
def test_every_spelling_creates_the_leader_service_beside_its_source(api, capsys, command, agents):
    api.kubeconfig.write_text(kubeconfig(api.port, {"token": "mine"}, namespace="default"))
    api.services["orders"] = ORDERS
    assert run([*command.split(), "--apply"]) == 0
    assert "orders-leader" in api.services
    assert re.search(f"shop/orders-leader.*raftq --namespace {agents} services$", capsys.readouterr().out)


def test_what_the_leader_service_ignores_is_reported_beside_the_manifest(api, capsys):
    api.services["orders"] = ORDERS | {"spec": ORDERS["spec"] | {"type": "LoadBalancer"}}
    assert run(["--release", "blue", "services", "create", "shop/orders"]) == 0
    output, notes = capsys.readouterr()
    assert "type" not in yaml.safe_load(output)["spec"]
    assert ("--release blue" in notes, "LoadBalancer" in notes) == (True, True)


def test_service_without_ports_gets_no_leader_service(api, capsys):
    api.services["orders"] = ORDERS | {"spec": {"selector": {"app": "orders"}, "clusterIP": "None"}}
    assert run(["services", "create", "orders", "--apply"]) == 1
    assert re.search("shop/orders.*ports", capsys.readouterr().err)
    assert list(api.services) == ["orders"]


@pytest.mark.parametrize(
    "command", ["-n shop services move web-leader -n mail", "services move mail/web-leader -n shop"]
)
def test_move_distinguishes_the_namespaces_of_the_agents_and_the_service(api, capsys, command):
    assert run(command.split()) == 1
    assert re.search("raftq-0.*mail/web-leader", capsys.readouterr().err), "an agent has looked for this Service"


def test_doctor_only_asks_the_agents_if_all_pods_are_ready(api, capsys):
    api.pods = [pod("raftq-0")]
    run(["-n", "shop", "doctor", "--json"])
    found = {each["check"]: each["state"] for each in json.loads(capsys.readouterr().out)["findings"]}
    assert list(found) == ["settings", "leader", "voters", "http", "label", "endpoints", "services", "leases"]
    assert found["endpoints"] == "skipped"  # the account may not list Services


def pod_with_application(number, role, ready=True, label_key="role"):
    """Return a pod whose agent is ready."""
    labels = LABELS | {label_key: role}
    created = crashed_pod(
        number,
        container(RUNNING, ready=True),
        container(RUNNING, "web", ready=ready),
        labels=labels,
        annotations={"raftq.io/term": "7", "raftq.io/cluster": "c1"},
    )
    created["spec"]["containers"][0]["env"] = [{"name": "RAFTQ_LABEL_KEY", "value": label_key}]
    created["status"]["conditions"].append(condition("ContainersReady", str(ready)))
    return created


def doctor_problems(api, capsys, *pods, services=(), slices=()):
    """Return the exit code, and the errors and warnings, for an account with the role `view`."""
    api.allowed, api.pods = set(), list(pods)
    api.lists |= {"log": "", "events": [], "persistentvolumeclaims": []}
    api.lists |= {"services": list(services), "endpointslices": list(slices)}
    code = run(["-n", "shop", "doctor", "--json"])
    found = json.loads(capsys.readouterr().out)["findings"]
    return code, [each for each in found if each["state"] in ("error", "warning")]


@pytest.mark.parametrize(("nodes", "state"), [(3, "warning"), (1, "ok"), (None, "ok")], ids=["3", "1", "forbidden"])
def test_doctor_warns_of_a_shared_node_only_if_it_sees_other_nodes(api, capsys, nodes, state):
    api.allowed = set()
    api.pods = [pod(f"raftq-{n}", "follower" if n else "leader") for n in range(3)]
    if nodes:
        status = {"conditions": [condition("Ready", "True")]}
        api.lists["nodes"] = [{"metadata": {"name": f"worker-{n + 1}"}, "status": status} for n in range(nodes)]
    assert run(["-n", "shop", "doctor", "--json"]) == 0
    [found] = [each for each in json.loads(capsys.readouterr().out)["findings"] if each["check"] == "spread"]
    assert (found["state"], "worker-1" in found["found"]) == (state, True)


def service(name, **selector):
    return {"metadata": metadata(name), "spec": {"selector": selector, "ports": [{"name": "web", "targetPort": 8080}]}}


def test_doctor_checks_every_service_that_selects_the_leader_label(api, capsys):
    pods = [pod_with_application(n, "follower" if n else "leader", label_key="part") for n in range(3)]
    services = [
        service("raftq-leader", part="leader"),
        service("shop-web", part="leader"),
        service("db", role="leader"),
    ]
    slices = [endpoint_slice("raftq-leader", "raftq-0"), endpoint_slice("shop-web"), endpoint_slice("db")]
    code, [found] = doctor_problems(api, capsys, *pods, services=services, slices=slices)
    assert (code, found["check"], "shop-web" in found["found"]) == (1, "endpoints", True)


def test_node_proxies_change_only_the_doctors_own_check_of_them(api, capsys):
    def outputs():
        found = []
        for command in ("status", "doctor"):
            run(["-n", "shop", command, "--json"])
            found.append(json.loads(capsys.readouterr().out))
        return [each["name"] for each in found[0]["members"]], found[1]["findings"]

    api.allowed = set()
    api.pods = [pod_with_application(n, "follower" if n else "leader") for n in range(3)]
    api.lists["services"] = [service("raftq-leader", role="leader")]
    api.lists["endpointslices"] = [endpoint_slice("raftq-leader", "raftq-0")]
    api.lists["nodes"] = [proxies.node("worker-1"), proxies.node("worker-2")]
    members, findings = outputs()

    api.pods += [proxies.proxy("worker-1"), proxies.proxy("worker-2", RUNNING)]
    api.lists["services"].append(proxies.LOCAL_SERVICE)
    api.lists["daemonsets"] = [proxies.daemon_set()]
    later_members, later = outputs()
    own = [each for each in later if each["check"] == "node proxy"]
    assert (later_members, [each for each in later if each not in own]) == (members, findings)
    assert [(each["state"], "worker-2" in each["found"]) for each in own] == [("error", True), ("ok", False)]


@pytest.mark.parametrize(("unready", "code", "check"), [(0, 1, "routing"), (1, 0, "standby")])
def test_doctor_reports_an_unready_application_once(api, capsys, unready, code, check):
    pods = [pod_with_application(n, "follower" if n else "leader", ready=n != unready) for n in range(3)]
    slices = [endpoint_slice("web", "raftq-0", ready=unready != 0)]
    exit_code, found = doctor_problems(api, capsys, *pods, services=[service("web", role="leader")], slices=slices)
    assert (exit_code, [each["check"] for each in found]) == (code, [check])
    assert f"kubectl --namespace shop describe pod raftq-{unready}" in found[0]["advice"]


def test_status_from_kubernetes_alone_has_the_routing_problems(api, capsys):
    api.allowed = set()
    api.pods = [pod_with_application(n, "follower" if n else "leader", ready=n == 2) for n in range(3)]
    assert run(["-n", "shop", "status", "--json"]) == 0
    view = json.loads(capsys.readouterr().out)
    assert [each["code"] for each in view["routing_problems"]] == ["leader-pod-not-ready", "no-leader-endpoint"]
    members = [(each["role"], each["pod_ready"]) for each in view["members"]]
    assert members == [("leader", False), ("follower", False), ("follower", True)]


def test_status_from_kubernetes_alone_reports_an_outage(api, capsys):
    api.allowed = set()
    api.pods = [pod_with_application(n, "follower" if n else "leader", ready=n == 2) for n in range(3)]
    run(["-n", "shop", "status"])
    assert "The leader raftq-0 is not ready" in capsys.readouterr().out


def test_labelled_pod_without_a_quorum_of_ready_agents_only_holds_the_label(api, capsys):
    api.allowed = set()
    api.pods = [pod("raftq-0", ready=False), pod("raftq-1", "leader"), pod("raftq-2", ready=False)]
    assert run(["-n", "shop", "status", "--json"]) == 1
    view = json.loads(capsys.readouterr().out)
    assert (view["leader"], view["label_holder"], view["routing_problems"]) == (None, "raftq-1", [])
    assert [(each["role"], each["label"]) for each in view["members"]][1] == ("follower", "leader")


def test_pod_on_a_lost_node_is_unreachable_although_its_containers_look_ready(api, capsys):
    api.allowed = set()
    api.pods = [pod_with_application(n, "follower" if n else "leader") for n in range(3)]
    api.pods[2]["status"]["conditions"][0]["status"] = "False"
    run(["-n", "shop", "status", "--json"])
    assert json.loads(capsys.readouterr().out)["members"][2]["role"] == "away"


def test_doctor_tells_why_there_are_no_pods(api, capsys):
    api.pods = []
    api.lists["statefulsets"] = [statefulset()]
    rejected = (
        'create Pod raftq-0 in StatefulSet raftq failed error: pods "raftq-0" is forbidden: exceeded quota: none, '
    )
    rejected += "requested: pods=1, used: pods=0, limited: pods=0"
    api.lists["events"] = [event("raftq", "FailedCreate", rejected)]
    assert run(["-n", "shop", "doctor", "--json"]) == 1
    found = json.loads(capsys.readouterr().out)["findings"]
    assert [each["check"] for each in found] == ["pods", "rights"]
    assert re.search("none.*pods=0", found[0]["found"])
    assert re.search("list persistentvolumeclaims.*shop", found[1]["found"])
    assert run(["-n", "shop", "status"]) == 3
    assert "raftq --namespace shop doctor" in capsys.readouterr().err


def test_doctor_quotes_the_log_of_an_agent_that_cannot_run(api, capsys):
    api.pods = [crashed_pod(0, container(BACK_OFF, last_state=terminated(2)))]
    api.lists |= {"log": "raftq agent: no such setting\n", "events": [], "persistentvolumeclaims": []}
    assert run(["-n", "shop", "doctor"]) == 1
    assert re.search("raftq-0: .*2.*raftq agent: no such setting", capsys.readouterr().out)
    assert api.connections == []


def test_variables_are_advised_only_if_the_secret_does_not_replace_them(api, capsys, tmp_path):
    wrong = tmp_path / "token"
    wrong.write_text("wrong")
    command = ["-n", "shop", "data", "put", "colour", '"blue"', "--token-file", str(wrong)]
    assert run(command) == 1
    assert "RAFTQ_TOKEN" not in capsys.readouterr().err
    api.secret = None
    assert run(command) == 1
    assert "RAFTQ_TOKEN" in capsys.readouterr().err


@pytest.mark.parametrize(("readable", "states"), [(0, []), (1, ["skipped"]), (2, ["warning"])])
def test_doctor_checks_the_selectors_of_prometheus_if_it_may(api, capsys, readable, states):
    lists = [("podmonitors", [pod("raftq")]), ("prometheuses", [{"metadata": {"namespace": "a", "name": "b"}}])]
    api.pods.pop()  # the unready pod would end the diagnosis early
    api.lists.update(lists[:readable])
    run(["-n", "shop", "doctor", "--json"])
    findings = json.loads(capsys.readouterr().out)["findings"]
    assert [each["state"] for each in findings if each["check"] == "monitoring"] == states


def test_doctor_says_nothing_about_prometheus_without_its_operator(api, capsys):
    api.pods.pop()
    api.lists.update(podmonitors=None, prometheusrules=None)
    run(["-n", "shop", "doctor", "--json"])
    assert "monitoring" not in [each["check"] for each in json.loads(capsys.readouterr().out)["findings"]]


def test_snapshot_through_the_pod_proxy_is_known_to_be_current(api, node, capsys, tmp_path):
    api.allowed = {("get", "proxy")}
    api.http_port = urlsplit(node.url).port  # only an agent without a token serves the data through pods/proxy
    assert run(["-n", "shop", "snapshot", "save", str(tmp_path / "backup"), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["caught_up"]
