"""The Kustomize component deploy/sidecar, rendered with its example files, and compared with `raftq sidecar`."""

import json
import shutil
from pathlib import Path

import kubernetes_validate
import pytest

from deploy.monitoring.without_operator import scrape_config
from raftq_k8s.cli.sidecar.filter import SidecarOptions, add_sidecar
from raftq_k8s.cli.sidecar.users import Ids
from tests.support import processes
from tests.support.deploy.own_statefulset import STORE, example_file, proxy_patch, store_chart
from tests.support.deploy.prometheus_targets import scraped
from tests.support.deploy.rendered_chart import Objects, Refused, parse
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM_3, KUBECTL, PROMETHEUS

pytestmark = [KUBECTL.mark, pytest.mark.xdist_group("sidecar")]

KUSTOMIZATION = example_file("kustomization.yaml")
ONLY_COMPONENTS = "{resources: [store.yaml], components: [raftq-sidecar, raftq-sidecar/pod-monitor]}"
WITH_OWN_HOOK = STORE.replace(
    "readinessProbe:", "lifecycle: {preStop: {exec: {command: [save]}}}\n          readinessProbe:"
)


def render(folder: Path, manifest: str = STORE, kustomization: str = KUSTOMIZATION) -> Objects:
    shutil.copytree(REPOSITORY / "deploy/sidecar", folder / "raftq-sidecar")
    (folder / "store.yaml").write_text(manifest)
    (folder / "kustomization.yaml").write_text(kustomization)
    done = processes.run(["kubectl", "kustomize", folder], capture_output=True, text=True, check=False)
    if done.returncode:
        raise Refused(done.stderr)
    return parse(done.stdout)


def settings(objects: Objects) -> dict[str, object]:
    return {each["name"]: each.get("value") or each["valueFrom"] for each in objects.agent()["env"]}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Objects:
    return render(tmp_path_factory.mktemp("store"))


@pytest.fixture(scope="module")
def chart() -> Objects:
    return parse((REPOSITORY / "deploy/manifests/raftq.yaml").read_text())


def test_only_the_pod_template_changes(store: Objects) -> None:
    before, after = (each.one("StatefulSet")["spec"] | {"template": None} for each in (parse(STORE), store))
    assert after == before


def test_application_stays_first_and_gains_only_the_drain_hook(store: Objects) -> None:
    before = parse(STORE).pod()
    drained = before["spec"]["containers"][0] | {"lifecycle": {"preStop": {"sleep": {"seconds": 3}}}}
    assert store.pod()["spec"]["containers"] == [drained, store.agent()]
    assert store.pod()["spec"]["securityContext"] == before["spec"]["securityContext"]
    assert store.pod()["spec"]["automountServiceAccountToken"] is False
    assert store.pod()["metadata"]["labels"] == before["metadata"]["labels"] | {"raftq.io/sidecar": "store"}


def test_agents_directory_is_mounted_before_any_init_container_of_the_application(tmp_path: Path) -> None:
    own = "      initContainers: [{name: chmod, image: tools}, {name: fetch, image: tools}]\n      containers:\n"
    objects = render(tmp_path, STORE.replace("      containers:\n", own), ONLY_COMPONENTS)
    first, *others = objects.pod()["spec"]["initContainers"]
    assert (first["name"], [each["name"] for each in others]) == ("raftq-volume", ["chmod", "fetch"])
    assert first["volumeMounts"] == objects.agent()["volumeMounts"][:1]
    for field in ("image", "resources", "securityContext"):
        assert first[field] == objects.agent()[field]


def test_agent_delays_neither_the_rollout_nor_its_handover(store: Objects) -> None:
    assert not {"readinessProbe", "lifecycle"} & store.agent().keys()


def test_no_policy_is_added_and_every_new_object_has_the_label_for_its_removal(store: Objects) -> None:
    added = store.names() - parse(STORE).names()
    rbac = {(kind, "store-raftq") for kind in ("ServiceAccount", "Role", "RoleBinding")}
    assert added == {*rbac, ("Secret", "store-auth"), ("ConfigMap", "store-bootstrap")}
    assert all(store.one(*each)["metadata"]["labels"] == {"raftq.io/sidecar": "store"} for each in added)


def test_role_is_that_of_the_chart_for_nine_pods(store: Objects, chart: Objects) -> None:
    rules = json.loads(json.dumps(chart.one("Role", "raftq")["rules"]).replace("raftq", "store"))
    for rule in rules:
        del rule.get("resourceNames", [])[9:]
    assert store.one("Role")["rules"] == rules


def test_agent_has_the_image_credentials_and_limits_of_the_chart(tmp_path: Path, chart: Objects) -> None:
    plain = render(tmp_path, kustomization=ONLY_COMPONENTS)
    for field in ("image", "resources"):
        assert plain.agent()[field] == chart.agent()[field]
    for name in ("AUTH_SECRET", "KUBERNETES", "POD_UID"):
        assert settings(plain)[f"RAFTQ_{name}"] == settings(chart)[f"RAFTQ_{name}"]
    for name in ("PEER_SECRET_FILE", "TOKEN_FILE", "HTTP_TLS_CERT", "HTTP_TLS_KEY", "HTTP_TLS_CA"):
        assert settings(plain)[f"RAFTQ_{name}"] == settings(chart)[f"RAFTQ_{name}"].replace("/data/", "/run/raftq/")
    assert plain.agent()["securityContext"].items() >= chart.agent()["securityContext"].items()


def test_application_mounts_no_volume_that_has_the_key_of_the_ca(tmp_path: Path) -> None:
    plain = render(tmp_path, kustomization=ONLY_COMPONENTS)
    mounts = {each["mountPath"]: each["name"] for each in plain.agent()["volumeMounts"]}
    private = {mounts[settings(plain)[name]] for name in ("RAFTQ_AUTH_COPIES", "RAFTQ_AUTH_SECRET")}
    application = plain.pod()["spec"]["containers"][0]
    assert private.isdisjoint(each["name"] for each in application["volumeMounts"])


def test_names_come_from_the_statefulset(tmp_path: Path) -> None:
    manifest = STORE.replace("serviceName: store", "serviceName: peers").replace("store", "my-big-db")
    objects = render(tmp_path, manifest.replace("name: server", "name: log-agent"), ONLY_COMPONENTS)
    assert settings(objects)["RAFTQ_SERVICE"] == "peers"
    assert settings(objects)["RAFTQ_POD_SELECTOR"] == "raftq.io/sidecar=my-big-db"
    assert objects.agent()["volumeMounts"][0] == {"name": "files", "mountPath": "/data", "subPath": "raftq"}
    assert objects.one("PodMonitor")["spec"]["selector"]["matchLabels"] == {"raftq.io/sidecar": "my-big-db"}
    assert objects.one("RoleBinding")["subjects"][0]["name"] == objects.pod()["spec"]["serviceAccountName"]
    assert '"NAME' not in json.dumps(objects)


def test_own_hook_is_not_replaced(tmp_path: Path) -> None:
    patch = "            containers: [{name: server, lifecycle: {preStop: {sleep: null}}}]\n"
    objects = render(tmp_path, WITH_OWN_HOOK, KUSTOMIZATION.replace("Seconds: 63\n", f"Seconds: 63\n{patch}"))
    assert objects.pod()["spec"]["containers"][0]["lifecycle"] == {"preStop": {"exec": {"command": ["save"]}}}


@pytest.mark.parametrize(
    ("manifest", "cause"),
    [
        (f"{STORE}---\n{STORE.replace('store', 'other')}", "multiple matches"),
        (STORE.partition("  volumeClaimTemplates")[0], "volumeClaimTemplates"),
    ],
    ids=["two StatefulSets", "no volume"],
)
def test_unsuitable_input_is_refused(tmp_path: Path, manifest: str, cause: str) -> None:
    with pytest.raises(Refused, match=cause):
        render(tmp_path, manifest)


def test_pod_with_the_proxy_is_valid_and_uses_the_chosen_image(tmp_path: Path) -> None:
    objects = render(tmp_path, kustomization=KUSTOMIZATION + proxy_patch())
    kubernetes_validate.validate(objects.one("StatefulSet"), "1.30", strict=True)
    _, agent, proxy = objects.pod()["spec"]["containers"]
    assert agent["image"] == proxy["image"]
    assert proxy["image"].startswith("registry.example.org/raftq:")


def test_proxy_has_as_long_to_start_as_the_agent(tmp_path: Path) -> None:
    _, agent, proxy = render(tmp_path, kustomization=KUSTOMIZATION + proxy_patch()).pod()["spec"]["containers"]
    assert proxy["startupProbe"] == agent["startupProbe"] | {"httpGet": proxy["livenessProbe"]["httpGet"]}


@PROMETHEUS.mark
def test_proxy_is_scraped_with_the_label_that_its_alert_selects(tmp_path: Path) -> None:
    monitored = KUSTOMIZATION.replace("[raftq-sidecar]", "[raftq-sidecar, raftq-sidecar/pod-monitor]")
    objects = render(tmp_path, kustomization=monitored + proxy_patch())
    pod = objects.pod() | {"status": {"phase": "Running", "podIP": "10.0.0.1"}}
    pod["metadata"] = pod["metadata"] | {"name": "store-0", "namespace": "shop"}
    [target] = scraped(scrape_config(objects.one("PodMonitor"), 1), [pod], tmp_path)
    assert (target["__address__"], target["proxy_cluster"], target.get("cluster")) == ("10.0.0.1:7481", "store", None)
    [agent] = scraped(scrape_config(objects.one("PodMonitor")), [pod], tmp_path)
    assert (agent["cluster"], agent["raftq_cluster"], target.get("raftq_cluster")) == ("store", "store", None)


def filtered(objects: Objects, image: str, **options: object) -> Objects:
    return Objects(add_sidecar(objects, SidecarOptions(image, **options))[0])


def test_filter_agrees_with_the_component(tmp_path: Path) -> None:
    monitored = KUSTOMIZATION.replace("[raftq-sidecar]", "[raftq-sidecar, raftq-sidecar/pod-monitor]")
    component = render(tmp_path, kustomization=monitored + proxy_patch())
    options = {"direct_route": False, "monitoring": {}, "settings": {"auth_secret_name": "store-auth"}}
    options["run_as"] = Ids(65532)
    result = filtered(parse(STORE), component.agent()["image"], **options)
    for kind in ("ServiceAccount", "ConfigMap", "Role", "PodMonitor"):
        assert result.one(kind) == component.one(kind)
    assert result.one("RoleBinding")["roleRef"] == component.one("RoleBinding")["roleRef"]

    assert settings(result) == settings(component) | {"RAFTQ_AUTH_SECRET_NAME": "store-auth"}
    ours, theirs = (json.loads(json.dumps(each.pod())) for each in (result, component))
    (_, agent, proxy), (_, their_agent, their_proxy) = (each["spec"]["containers"] for each in (ours, theirs))
    agent["env"] = their_agent["env"]
    # The guide's proxy has other names, and no group of its own.
    proxy |= {"name": "proxy", "ports": [{"name": "proxy", "containerPort": 17000}, proxy["ports"][1]]}
    their_proxy["securityContext"]["runAsGroup"] = 65532
    for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
        their_proxy[probe]["httpGet"]["port"] = "proxy-metrics"
    assert ours == theirs


def test_filter_grants_the_permissions_of_the_chart(chart: Objects) -> None:
    result = filtered(parse(STORE.replace("store", "raftq")), "raftq:1")
    for name in ("raftq-leader-direct", "raftq-bridge"):
        for ours, theirs in zip(result.one("Role", name)["rules"], chart.one("Role", name)["rules"], strict=True):
            assert {key: set(each) for key, each in ours.items()} == {key: set(each) for key, each in theirs.items()}
    ours, theirs = (each.one("Service", "raftq-leader-direct")["spec"]["selector"] for each in (result, chart))
    assert ours["raftq.io/direct"] == theirs["raftq.io/direct"]


def test_filter_replaces_the_sidecar_of_the_component(store: Objects) -> None:
    result, fresh = (filtered(each, "raftq:1") for each in (store, parse(STORE)))
    assert (result.names(), result.pod()) == (fresh.names(), fresh.pod())


@HELM_3.mark
def test_post_renderer_adds_the_agent_to_a_chart(tmp_path: Path, store: Objects) -> None:
    shutil.copytree(REPOSITORY / "deploy/sidecar", tmp_path / "raftq-sidecar")
    store_chart(tmp_path, STORE.replace("store", "{{ .Release.Name }}"))
    files = {"kustomization.yaml": KUSTOMIZATION, "render": example_file("render")}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "render").chmod(0o755)
    command = ["helm3", "template", "store", "./chart", "--post-renderer", "./render"]
    assert parse(processes.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout) == store
