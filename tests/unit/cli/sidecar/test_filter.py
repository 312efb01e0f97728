"""The filter's choices, for small manifests with the shapes of public charts."""

import copy

import kubernetes_validate
import pytest
import yaml

from raftq_k8s.cli.sidecar import documents, guard
from raftq_k8s.cli.sidecar.filter import SidecarOptions, add_sidecar
from raftq_k8s.cli.sidecar.users import Ids
from raftq_k8s.cli.sidecar.workload import WARNING, Unsuitable
from raftq_k8s.config.loader import load_config
from raftq_k8s.config.resolve import resolve
from raftq_k8s.kube.rules.network_policies import HostPeer, Match, PodPeer, PolicyPort, Restriction
from raftq_k8s.transport.dialer import HostPort
from tests.support.deploy.own_statefulset import STORE
from tests.support.deploy.rendered_chart import Objects, parse

SELECTOR = {"app.kubernetes.io/name": "store"}
LEADER = {"raftq.io/sidecar": "store", "role": "leader"}
API = [HostPort("192.0.2.1", 6443)]


def store(*others, spec=None, pod=None, container=None, service=None):
    """Return the store's manifests, with fields of their parts replaced, and with other objects."""
    objects = parse(STORE)
    objects.one("Service")["spec"].update(service or {})
    objects.pod()["spec"]["containers"][0].update(container or {})
    objects.pod()["spec"].update(pod or {})
    objects.one("StatefulSet")["spec"].update(spec or {})
    return Objects((*objects, *others))


def an(kind, name, **fields):
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def service(name, *ports, selector=SELECTOR, **spec):
    return an("Service", name, spec={"selector": selector, "ports": list(ports), **spec})


def policy(**spec):
    fields = {"podSelector": {"matchLabels": SELECTOR}, **spec}
    return an("NetworkPolicy", "own", apiVersion="networking.k8s.io/v1", spec=fields)


def second(name, replicas):
    return yaml.safe_load(STORE.replace("store", name).replace("replicas: 3", f"replicas: {replicas}").split("---")[1])


def binding(account):
    return an("RoleBinding", "own", subjects=[{"kind": "ServiceAccount", "name": account}])


def filtered(objects, **options):
    """Return the filter's result as kubectl gets it, after checking that a second run would change nothing."""
    chosen, before = SidecarOptions("raftq:1", **options), copy.deepcopy(objects)
    text = documents.write(add_sidecar(objects, chosen)[0], ())
    again = documents.read(text.encode())
    assert documents.write(add_sidecar([each.manifest for each in again], chosen)[0], again) == text
    assert objects == before
    return parse(text)


def notes(objects, **options):
    return " ".join(add_sidecar(objects, SidecarOptions("raftq:1", **options))[1])


def warnings(objects, **options):
    """Return the warnings about the manifests, to which a budget is added unless they have one."""
    budgets = [] if any(each["kind"] == "PodDisruptionBudget" for each in objects) else [budget(maxUnavailable=1)]
    found = add_sidecar([*objects, *budgets], SidecarOptions("raftq:1", **options))[1]
    return [each for each in found if each.startswith(WARNING)]


def budget(labels=SELECTOR, **spec):
    return an("PodDisruptionBudget", "own", spec={"selector": {"matchLabels": labels}, **spec})


def containers(objects):
    return {each["name"]: each for each in objects.pod()["spec"]["containers"]}


def environment(objects):
    return {each["name"]: each["value"] for each in objects.agent()["env"] if "value" in each}


def paths(objects, name="store-leader"):
    """Return the pod's port to which each port of a Service routes, and the application's port behind it."""
    declared = {port.get("name"): port for each in containers(objects).values() for port in each.get("ports", ())}
    words = containers(objects).get("raftq-proxy", {}).get("args", ())
    numbers = [int(each.rpartition("=")[2].lstrip(":")) for each in words if each.startswith(("--listen", "--port"))]
    forwarded = dict(zip(numbers[::2], numbers[1::2], strict=True))
    ports = objects.one("Service", name)["spec"]["ports"]
    declared |= {port["containerPort"]: port for port in declared.values()}
    entries = {(each["port"], each["protocol"]): declared[each["targetPort"]]["containerPort"] for each in ports}
    return {port: (entry, forwarded.get(entry, entry)) for port, entry in entries.items()}


@pytest.mark.parametrize("options", [{}, {"proxy": False, "direct_route": False, "add_claim": True}])
def test_result_is_valid_for_kubernetes_and_for_the_agent(options):
    denied = policy(policyTypes=["Ingress", "Egress"])
    objects = filtered(store(denied), api_servers=API, **options)
    for each in objects:
        if each != denied:
            kubernetes_validate.validate(each, "1.30", strict=True)
    pod = {"RAFTQ_NAME": "store-0", "RAFTQ_NAMESPACE": "shop", "RAFTQ_POD_UID": "1", "RAFTQ_POD_IPS": "192.0.2.2"}
    assert resolve(load_config((), environment(objects) | pod)).kubernetes


def test_only_the_pod_template_changes_and_the_application_gains_only_a_hook():
    before, after = store(), filtered(store())
    assert after.one("StatefulSet")["spec"] | {"template": 0} == before.one("StatefulSet")["spec"] | {"template": 0}
    hook = {"lifecycle": {"preStop": {"sleep": {"seconds": 3}}}}
    assert after.pod()["spec"]["containers"][0] == containers(before)["server"] | hook
    assert after.pod()["spec"]["securityContext"] == before.pod()["spec"]["securityContext"]


def test_every_new_object_has_the_statefulsets_namespace_and_the_label_for_its_removal():
    for each in filtered(store(), monitoring={})[1:]:
        assert (each["metadata"]["namespace"], each["metadata"]["labels"]) == ("shop", {"raftq.io/sidecar": "store"})


def test_permissions_precede_the_statefulset_and_the_kept_secret_cannot_stop_a_rollback_early():
    kinds = [each["kind"] for each in filtered(store(an("Ingress", "web")), monitoring={})]
    assert kinds[-3:] == ["StatefulSet", "Ingress", "Secret"]


def test_credentials_are_only_in_the_secret_and_in_memory():
    own = an("Secret", "store-auth", stringData={"password": "a"})
    objects = filtered(store(own))
    volumes = {each["name"]: each for each in objects.pod()["spec"]["volumes"]}
    mounts = {each["mountPath"]: volumes.get(each["name"]) for each in objects.agent()["volumeMounts"]}
    settings = environment(objects)
    assert mounts[settings["RAFTQ_AUTH_COPIES"]]["emptyDir"]["medium"] == "Memory"
    for name in ("RAFTQ_TOKEN_FILE", "RAFTQ_PEER_SECRET_FILE", "RAFTQ_HTTP_TLS_KEY"):
        assert settings[name].rpartition("/")[0] == settings["RAFTQ_AUTH_COPIES"]
    assert mounts[settings["RAFTQ_AUTH_SECRET"]]["secret"]["secretName"] == settings["RAFTQ_AUTH_SECRET_NAME"]
    assert objects.one("Secret", settings["RAFTQ_AUTH_SECRET_NAME"])["metadata"]["annotations"]
    assert objects.one("Secret", "store-auth") == own


OWN_TLS = {"http_tls_cert": "/tls/tls.crt", "http_tls_key": "/tls/tls.key"}


def tls_settings(objects):
    return {name: value for name, value in environment(objects).items() if "_TLS_" in name}


def test_sidecar_without_tls_gets_the_generated_ca_at_an_upgrade():
    earlier = filtered(store(), settings={"http_tls_cert": ""})
    assert tls_settings(earlier) == {}
    assert tls_settings(filtered(earlier)) == tls_settings(filtered(store())) != {}
    assert "_TLS_" not in notes(earlier)


def test_own_certificate_replaces_every_setting_of_the_generated_ca():
    generated = filtered(store())
    own = filtered(generated, settings=OWN_TLS)
    assert tls_settings(own) == {f"RAFTQ_{key.upper()}": value for key, value in OWN_TLS.items()}
    assert "_TLS_" not in notes(generated, settings=OWN_TLS)
    assert "RAFTQ_HTTP_TLS_CERT" in notes(own)


@pytest.mark.parametrize("options", [{}, {"proxy": False, "monitoring": {}}], ids=["proxy", "PodMonitor"])
def test_tls_only_is_refused_beside_a_client_that_uses_plain_http(options):
    with pytest.raises(Unsuitable, match="http_tls_only"):
        filtered(store(), settings={"http_tls_only": "on"}, **options)


def test_newer_run_replaces_the_sidecar_but_keeps_its_volume_and_names_a_lost_setting():
    claims = parse(STORE).one("StatefulSet")["spec"]["volumeClaimTemplates"]
    original = store(spec={"volumeClaimTemplates": [*claims, claims[0] | {"metadata": {"name": "logs"}}]})
    earlier = filtered(original, volume="logs", monitoring={}, settings={"log_level": "debug", "auth_secret_name": "a"})
    earlier.agent()["image"] = "raftq:0"
    options = {"proxy": False, "direct_route": False}
    assert filtered(earlier, **options) == filtered(original, volume="logs", **options)
    assert "--set log_level=" in notes(earlier)
    with pytest.raises(Unsuitable, match="lose its state"):
        filtered(earlier, volume="files")


# ------------------------------------------------------------------------------------------------------------- Services


@pytest.mark.parametrize("own", [{"clusterIP": None, "type": "LoadBalancer"}, {"clusterIP": None}, {}])
def test_service_name_with_clients_is_unchanged(own):
    objects = store(service=own)
    assert filtered(objects).one("Service", "store") == objects.one("Service")


def test_headless_service_beside_the_clients_service_publishes_unready_pods():
    clients = service("web", {"port": 80, "targetPort": "http"}, type="LoadBalancer")
    objects = filtered(store(clients))
    headless = objects.one("Service", "store")["spec"]
    assert (headless["publishNotReadyAddresses"], [each["port"] for each in headless["ports"]]) == (True, [7000, 7400])
    assert objects.one("Service", "web") == clients
    assert paths(objects) == paths(objects, "store-leader-direct") == {(80, "TCP"): (17000, 7000)}


def test_headless_service_with_an_unnamed_port_gets_no_second_port():
    objects = filtered(store(service("web", {"port": 7000}), service={"ports": [{"port": 7000}]}))
    assert objects.one("Service", "store")["spec"]["ports"] == [{"port": 7000}]


def test_all_ports_of_the_clients_services_are_routed_and_only_tcp_through_the_proxy():
    web = service(
        "web", {"name": "http", "port": 80, "targetPort": 7000}, {"name": "b", "port": 81, "targetPort": "http"}
    )
    dns = service("dns", {"name": "http", "port": 53}, {"name": "dns", "port": 53, "protocol": "UDP"})
    unused = service("tls", {"port": 443, "targetPort": "undeclared"})
    of_one_pod = service("first", {"port": 1}, selector=SELECTOR | {"statefulset.kubernetes.io/pod-name": "store-0"})
    declared = [{"name": "http", "containerPort": 7000}, {"containerPort": 17000}]
    objects = filtered(store(web, dns, unused, of_one_pod, container={"ports": declared}))
    tcp = {(80, "TCP"): (17001, 7000), (81, "TCP"): (17001, 7000), (53, "TCP"): (17053, 53)}
    assert paths(objects) == tcp | {(53, "UDP"): (53, 53)}
    assert environment(objects)["RAFTQ_DIRECT_ROUTE_PORTS"] == "http=17001/TCP,b=17001/TCP,tcp-53=17053/TCP,dns=53/UDP"


def test_chosen_ports_may_be_those_of_a_service_or_of_the_pod():
    web = service("web", {"name": "a", "port": 80, "targetPort": 7000}, {"name": "b", "port": 9000})
    assert paths(filtered(store(web), ports=[80, 25])) == {(80, "TCP"): (17000, 7000), (25, "TCP"): (17025, 25)}


def test_leader_service_reaches_old_and_new_pods_while_the_proxy_is_added():
    without, proxied = filtered(store(), proxy=False), filtered(store())
    before, after = (each.one("Service", "store-leader")["spec"] for each in (without, proxied))
    [port] = after["ports"]
    assert after == before | {"publishNotReadyAddresses": True, "ports": [port]}
    assert before["ports"] == [port | {"targetPort": 7000}]
    assert {"name": port["targetPort"], "containerPort": 7000, "protocol": "TCP"} in without.agent()["ports"]
    assert "publishNotReadyAddresses" not in before
    assert (paths(without), paths(proxied)) == ({(7000, "TCP"): (7000, 7000)}, {(7000, "TCP"): (17000, 7000)})


@pytest.mark.parametrize(("proxy", "target"), [(True, 17000), (False, 7000)])
def test_direct_service_has_numbers_as_target_ports_and_the_labels_of_the_pods(proxy, target):
    spec = filtered(store(), proxy=proxy).one("Service", "store-leader-direct")["spec"]
    assert [each["targetPort"] for each in spec["ports"]] == [target]
    assert spec["selector"] == SELECTOR | {"raftq.io/sidecar": "store", "raftq.io/direct": "written-by-the-leader"}


@pytest.mark.parametrize("target", [7000, "http", 17000])
def test_own_leader_service_is_kept(target):
    own = service("store-leader", {"port": 7000, "targetPort": target}, selector=LEADER)
    assert filtered(store(own)).one("Service", "store-leader") == own


@pytest.mark.parametrize(
    ("options", "roles"),
    [
        ({}, {"store-leader-direct", "store-bridge"}),
        ({"direct_route": False}, set()),
        ({"settings": {"bridge": "off"}}, {"store-leader-direct"}),
        ({"direct_route": False, "settings": {"bridge": "on"}}, {"store-bridge"}),
    ],
)
def test_agents_may_write_only_the_endpoint_slices_that_they_use(options, roles):
    assert {name for kind, name in filtered(store(), **options).names() if kind == "Role"} == {"store-raftq", *roles}


@pytest.mark.parametrize("is_in_template", [True, False])
def test_label_role_is_left_to_an_application_that_uses_it(is_in_template):
    objects = store(service("primary", {"port": 7000}, selector=SELECTOR | {"role": "primary"}))
    if is_in_template:
        objects = Objects(objects[:2])
        objects.pod()["metadata"]["labels"]["role"] = "cache"
    objects = filtered(objects)
    assert environment(objects)["RAFTQ_LABEL_KEY"] == "raftq-role"
    assert objects.one("Service", "store-leader")["spec"]["selector"]["raftq-role"] == "leader"


# ----------------------------------------------------------------------------------------------------------------- pods


@pytest.mark.parametrize("field", ["serviceAccountName", "serviceAccount"])
def test_own_account_keeps_its_token_and_gets_the_agents_roles(field):
    objects = filtered(store(binding("finder"), pod={field: "finder"}))
    assert objects.pod()["spec"]["serviceAccountName"] == "finder"
    assert "automountServiceAccountToken" not in objects.pod()["spec"]
    for name in ("store-raftq", "store-bridge", "store-leader-direct"):
        assert {"kind": "ServiceAccount", "name": "finder"} in objects.one("RoleBinding", name)["subjects"]


def test_default_account_is_replaced_and_only_the_agent_gets_a_token():
    objects = filtered(store(pod={"serviceAccountName": "default", "automountServiceAccountToken": True}))
    pod = objects.pod()["spec"]
    assert (pod["serviceAccountName"], pod["automountServiceAccountToken"]) == ("store-raftq", False)
    assert objects.one("RoleBinding", "store-raftq")["subjects"] == [{"kind": "ServiceAccount", "name": "store-raftq"}]


@pytest.mark.parametrize(("own_s", "hook", "grace_s"), [(None, None, 63), (300, None, 303), (300, {"exec": {}}, 300)])
def test_application_keeps_its_hook_and_its_time_to_stop(own_s, hook, grace_s):
    objects = filtered(store(pod={"terminationGracePeriodSeconds": own_s}, container={"lifecycle": {"preStop": hook}}))
    assert objects.pod()["spec"]["terminationGracePeriodSeconds"] == grace_s
    assert containers(objects)["server"]["lifecycle"] == {"preStop": hook or {"sleep": {"seconds": 3}}}


def test_hooks_follow_the_agents_drain_time():
    found = containers(filtered(store(), settings={"endpoint_settle_ms": "6500"}))
    assert found["server"]["lifecycle"] == {"preStop": {"sleep": {"seconds": 7}}}
    assert found["raftq-proxy"]["lifecycle"] == {"preStop": {"sleep": {"seconds": 9}}}  # with the handover


def test_container_that_serves_gets_a_probe_although_another_has_one():
    objects = store(container={"readinessProbe": None})
    objects.pod()["spec"]["containers"].insert(0, {"name": "reloader", "readinessProbe": {"exec": {}}})
    assert containers(filtered(objects))["server"]["readinessProbe"]["tcpSocket"] == {"port": 7000}


def test_application_gets_a_probe_although_an_exporter_with_a_probe_has_the_first_port():
    objects = store(
        service={"ports": [{"name": "a", "port": 9100}, {"name": "b", "port": 7000}]},
        container={"readinessProbe": None},
    )
    exporter = {"name": "exporter", "ports": [{"containerPort": 9100}], "readinessProbe": {"exec": {}}}
    objects.pod()["spec"]["containers"].insert(0, exporter)
    assert containers(filtered(objects))["server"]["readinessProbe"]["tcpSocket"] == {"port": 7000}


def test_missing_fs_group_is_added_and_reported():
    objects = store(pod={"securityContext": None, "volumes": None, "initContainers": [{"name": "chmod"}]})
    pod = filtered(objects).pod()["spec"]
    assert pod["securityContext"] == {"fsGroup": 65532}
    assert [each["name"] for each in pod["initContainers"]] == ["raftq-volume", "chmod"]
    assert "fsGroup" in notes(objects)


def test_claim_is_added_only_on_request():
    objects = filtered(store(spec={"volumeClaimTemplates": None}), add_claim=True)
    [claim] = objects.one("StatefulSet")["spec"]["volumeClaimTemplates"]
    assert objects.agent()["volumeMounts"][0]["name"] == claim["metadata"]["name"]


@pytest.mark.parametrize(
    ("retention", "settings", "expected"),
    [
        ({"whenScaled": "Delete"}, {}, "on"),
        ({"whenScaled": "Delete"}, {"new_cluster_if_empty": "off"}, "off"),
        ({"whenDeleted": "Delete"}, {}, None),
        (None, {"new_cluster_if_empty": "on"}, "on"),
    ],
)
def test_empty_volumes_start_a_new_cluster_only_if_scaling_deletes_them_or_on_request(retention, settings, expected):
    objects = filtered(store(spec={"persistentVolumeClaimRetentionPolicy": retention}), settings=settings)
    assert environment(objects).get("RAFTQ_NEW_CLUSTER_IF_EMPTY") == expected


def test_role_lists_every_pod_that_the_autoscaler_may_create():
    bounds = {"minReplicas": 3, "maxReplicas": 12, "scaleTargetRef": {"kind": "StatefulSet", "name": "store"}}
    objects = filtered(
        store(an("HorizontalPodAutoscaler", "a", spec=bounds), spec={"replicas": None, "ordinals": {"start": 5}})
    )
    assert objects.one("Role", "store-raftq")["rules"][1]["resourceNames"] == [f"store-{n}" for n in range(5, 17)]
    assert environment(objects)["RAFTQ_FIRST_ORDINAL"] == "5"


@pytest.mark.parametrize(
    ("other", "options"), [(second("cache", 1), {}), (second("cache", 3), {"statefulset": "store"})]
)
def test_other_statefulset_is_unchanged(other, options):
    objects = filtered(store(other), **options)
    assert objects.one("StatefulSet", "cache") == other
    assert objects.one("StatefulSet", "store")["metadata"]["labels"] == {"raftq.io/sidecar": "store"}


@pytest.mark.parametrize(
    ("strategy", "added"),
    [
        ({"type": "RollingUpdate"}, {"rollingUpdate": {"partition": 0}}),
        ({"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}, {}),
        ({"type": "OnDelete"}, {}),
    ],
)
def test_rolling_update_gets_the_partition_that_kubernetes_does_not_default(strategy, added):
    objects = filtered(store(spec={"updateStrategy": strategy}))
    assert objects.one("StatefulSet")["spec"]["updateStrategy"] == strategy | added


def test_statefulset_can_be_scaled_to_zero():
    assert filtered(store(spec={"replicas": 0})).pod() == filtered(store()).pod()


# ------------------------------------------------------------------------------------------------------------- warnings


def test_well_prepared_manifests_get_no_warning():
    assert warnings(store()) == []


def test_warnings_precede_the_other_notes():
    _, *found = add_sidecar(store(container={"readinessProbe": None}), SidecarOptions("raftq:1"))[1]
    assert [each.startswith(WARNING) for each in found[:3]] == [True, True, False]
    assert "PodDisruptionBudget" in found[0]
    assert "frozen" in found[1]


def test_weak_budget_is_named():
    [warning] = warnings(store(budget(minAvailable=1)))
    assert "PodDisruptionBudget own" in warning


def store_with_pvc(spec, volume="disk"):
    volumes = [{"name": volume, "persistentVolumeClaim": {"claimName": "only-disk"}}]
    return store(an("PersistentVolumeClaim", "only-disk", spec=spec), pod={"volumes": volumes})


@pytest.mark.parametrize("mode", ["ReadWriteOnce", "ReadWriteOncePod"])
def test_pvc_that_all_pods_mount_is_named_if_only_one_node_can_mount_it(mode):
    [warning] = warnings(store_with_pvc({"accessModes": [mode]}))
    assert "only-disk" in warning


@pytest.mark.parametrize(
    "objects",
    [
        pytest.param(store_with_pvc({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}), id="ReadWriteMany"),
        pytest.param(store_with_pvc({"accessModes": ["ReadOnlyMany"]}), id="ReadOnlyMany"),
        pytest.param(store_with_pvc({"accessModes": ["ReadWriteOnce"]}, "files"), id="replaced by a claim template"),
        pytest.param(store_with_pvc({"accessModes": ["ReadWriteOnce"]})[:-1], id="not in the input"),
    ],
)
def test_other_pvc_gets_no_warning(objects):
    assert warnings(objects) == []


def test_pvc_without_a_spec_does_not_stop_the_filter():
    assert filtered(store_with_pvc(None)).agent()


def test_statefulset_that_was_passed_over_is_named_unless_the_user_has_chosen():
    [warning] = warnings(store(second("cache", 1)))
    assert "cache" in warning
    assert warnings(store(second("cache", 1)), statefulset="store") == []


def test_owner_that_is_no_controller_is_accepted():
    objects = store()
    objects.one("StatefulSet")["metadata"]["ownerReferences"] = [{"kind": "Application", "name": "a"}]
    assert filtered(objects).pod() == filtered(store()).pod()


# ------------------------------------------------------------------------------------------------------------ the guard

GUARD = yaml.safe_load(guard.ENTRY)


def with_labels_everywhere(labels):
    """Return the manifests of a chart that copies one value into its selectors and into another workload."""
    all_labels = SELECTOR | labels
    expressions = [{"key": key, "operator": "In", "values": [value]} for key, value in all_labels.items()]
    terms = [{"labelSelector": {"matchExpressions": expressions}}]
    objects = store(
        an("Deployment", "web", spec={"template": {"metadata": {"labels": {"app": "web"} | labels}}}),
        policy(podSelector={"matchLabels": dict(all_labels)}),
        spec={"selector": {"matchLabels": dict(all_labels)}},
        pod={"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}},
        service={"selector": dict(all_labels)},
    )
    objects.pod()["metadata"]["labels"] |= labels
    return objects


def test_guard_changes_nothing_but_an_annotation_of_the_statefulset():
    guarded = filtered(with_labels_everywhere(GUARD))
    assert guarded.one("StatefulSet")["metadata"].pop("annotations") == {guard.ANNOTATION: "true"}
    assert guarded == filtered(with_labels_everywhere({}))


def test_node_selector_can_hold_the_guard():
    objects = store(pod={"nodeSelector": GUARD | {"disk": "ssd"}})
    assert filtered(objects).pod()["spec"]["nodeSelector"] == {"disk": "ssd"}
    assert warnings(objects, is_from_helm=True) == warnings(filtered(objects), is_from_helm=True) == []


def test_guard_in_another_object_does_not_protect_the_statefulset():
    objects = store(an("ConfigMap", "a", metadata={"name": "a", "labels": dict(GUARD)}))
    [warning] = warnings(objects, is_from_helm=True)
    assert guard.ENTRY in warning


def test_selector_with_a_placeholder_is_no_guard():
    own = service("copy", {"port": 1}, selector={"raftq.io/sidecar": "${NAME}"})
    assert filtered(store(own)).one("Service", "copy") == own


# -------------------------------------------------------------------------------------------------- resources and users


def added(objects, field):
    pod = objects.pod()["spec"]
    return [each[field] for each in (pod["initContainers"][0], *pod["containers"][1:])]


def test_chosen_resources_apply_to_all_added_containers():
    amounts = {"limits.cpu": "1", "limits.memory": "", "requests.memory": "128Mi"}
    objects = filtered(store(), amounts=amounts)
    assert added(objects, "resources") == [{"limits": {"cpu": "1"}, "requests": {"cpu": "50m", "memory": "128Mi"}}] * 3
    [warning] = warnings(objects)
    assert "--resources" in warning


def limit_range(kind="Container", **rule):
    return an("LimitRange", "strict", spec={"limits": [{"type": kind, **rule}]})


CONFLICTS = {
    "pod's limit": (store(pod={"resources": {"limits": {"memory": "400Mi"}}}), "limits.memory=400Mi", "whole pod"),
    "pod's request": (store(pod={"resources": {"requests": {"cpu": 0.1}}}), "requests.cpu=25m", "whole pod"),
    "Guaranteed": (
        store(container={"resources": {"limits": {"cpu": 1, "memory": "1Gi"}, "requests": {"cpu": "1000m"}}}),
        "limits.cpu=1,requests.cpu=1,requests.memory=512Mi",
        "Guaranteed",
    ),
    "own CPU limit": (store(container={"resources": {"limits": {"cpu": 1}}}), "limits.cpu=1", "ResourceQuota"),
    "quota": (store(an("ResourceQuota", "team", spec={"hard": {"limits.cpu": 20}})), "limits.cpu=1", "team"),
    "maximum": (store(limit_range(max={"memory": "256Mi"})), "limits.memory=256Mi", "strict"),
    "pod's maximum": (store(limit_range("Pod", max={"memory": "600Mi"})), "limits.memory=300Mi", "strict"),
    "minimum": (store(limit_range(min={"cpu": "100m"})), "requests.cpu=100m", "strict"),
    "ratio": (store(limit_range(maxLimitRequestRatio={"memory": 2})), "requests.memory=256Mi", "strict"),
    "low default": (store(limit_range(default={"cpu": "20m"})), "limits.cpu=1", "strict"),
}


@pytest.mark.parametrize(("objects", "remedy", "cause"), CONFLICTS.values(), ids=CONFLICTS)
def test_conflict_gets_a_warning_until_the_resources_fit(objects, remedy, cause):
    [warning] = warnings(objects)
    assert cause in warning
    assert "--resources" in warning
    assert warnings(objects, amounts=dict(each.split("=") for each in remedy.split(","))) == []


@pytest.mark.parametrize(
    ("context", "run_as", "ids", "added_to_pod"),
    [
        ({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3}, None, (1, 2), {"supplementalGroups": [65532]}),
        ({"runAsUser": 1, "runAsGroup": 2}, None, (1, 2), {"fsGroup": 65532}),
        ({"runAsUser": 1, "fsGroup": 3}, None, (1, 65532), {}),
        ({"runAsUser": 0, "runAsGroup": 0, "fsGroup": 0}, None, (65532, 65532), {}),
        ({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3}, Ids(4, 5), (4, 5), {}),
        ({}, "openshift", (None, None), {}),
        ({"runAsGroup": 0}, "openshift", (None, 65532), {}),
        ({"runAsUser": 0}, "openshift", (65532, 65532), {"fsGroup": 65532}),
    ],
)
def test_added_containers_take_the_pods_ids_except_root_and_keep_the_group_of_their_files(
    context, run_as, ids, added_to_pod
):
    objects = filtered(store(pod={"securityContext": context}), run_as=run_as)
    assert [(each.get("runAsUser"), each.get("runAsGroup")) for each in added(objects, "securityContext")] == [ids] * 3
    assert objects.pod()["spec"]["securityContext"] == context | added_to_pod


@pytest.mark.parametrize("context", [{}, {"runAsUser": 0}], ids=["restricted-v2", "anyuid"])
@pytest.mark.parametrize(("run_as", "profile"), [("openshift", None), (None, {"type": "RuntimeDefault"})])
def test_seccomp_profile_is_left_only_to_openshift(context, run_as, profile):
    earlier = filtered(store(pod={"securityContext": context}))
    objects = filtered(earlier, run_as=run_as)
    assert [each.get("seccompProfile") for each in added(objects, "securityContext")] == [profile] * 3


@pytest.mark.parametrize("field", ["shareProcessNamespace", "hostPID"])
def test_application_that_sees_the_agents_process_does_not_share_its_user(field):
    assert filtered(store(pod={field: True})).agent()["securityContext"]["runAsUser"] == 65532
    [warning] = warnings(store(pod={field: True}), run_as="openshift")
    assert "credentials" in warning


ROUTE = an("Route", "web", apiVersion="route.openshift.io/v1")


def test_input_for_openshift_gets_a_warning_without_the_option():
    objects = store(ROUTE, pod={"securityContext": {}})
    [warning] = warnings(objects)
    assert "--run-as openshift" in warning
    assert warnings(objects, run_as="openshift") == []


@pytest.mark.parametrize("context", [{"runAsUser": 1000, "fsGroup": 1000}, {"runAsUser": 0}])
def test_pods_whose_fixed_ids_openshift_admits_get_no_warning(context):
    assert warnings(store(ROUTE, pod={"securityContext": context})) == []


def test_option_for_openshift_removes_the_fs_group_of_an_earlier_run_but_not_the_users_own():
    earlier = filtered(store(pod={"securityContext": {}}))
    assert filtered(earlier, run_as="openshift").pod()["spec"]["securityContext"] == {}
    own = filtered(store(pod={"securityContext": {"fsGroup": 3}}))
    assert filtered(own, run_as="openshift").pod()["spec"]["securityContext"] == {"fsGroup": 3}


# ------------------------------------------------------------------------------------------------------ NetworkPolicies


def reachable(objects, direction, peer):
    policies = [each for each in objects if each["kind"] == "NetworkPolicy"]
    for each in policies:
        each["spec"].setdefault("policyTypes", ["Ingress"])
    restriction = Restriction(policies, PodPeer("shop", objects.pod()["metadata"]["labels"]), direction)
    ports = [PolicyPort(7000, "http"), *map(PolicyPort, (53, 443, 6443, 7400, 7480, 7481, 9000, 17000, 17001))]
    return [each.number for each in ports if restriction.allows(peer, each) is Match.YES]


def pod_with(labels):
    return PodPeer("shop", labels, has_more_labels=False)


def test_policy_admits_the_members_and_only_those_clients_to_the_proxy_who_reach_the_application():
    def rule(client, *ports):
        return {"from": [{"podSelector": {"matchLabels": {"is": client}}}], "ports": list(ports)}

    own = policy(ingress=[rule("shop", {"port": "http"}), rule("scraper", {"port": 8000, "endPort": 9000})])
    web = service("web", {"name": "a", "port": 80, "targetPort": 7000}, {"name": "b", "port": 9000})
    objects = filtered(store(own, web))
    assert objects.one("NetworkPolicy", "own") == own
    assert reachable(objects, "ingress", pod_with({"is": "shop"})) == [7000, 17000]
    assert reachable(objects, "ingress", pod_with({"is": "scraper"})) == [9000, 17001]
    assert reachable(objects, "ingress", pod_with({"is": "stranger"})) == []
    assert reachable(objects, "ingress", pod_with({"raftq.io/sidecar": "store"})) == [7000, 7400, 7480, 9000]
    assert objects.one("NetworkPolicy", "store-raftq")["spec"]["policyTypes"] == ["Ingress"]


def test_proxy_avoids_a_port_that_a_rule_opens_to_other_clients():
    objects = filtered(store(policy(ingress=[{"ports": [{"port": 10000, "endPort": 20000}]}])))
    assert paths(objects) == {(7000, "TCP"): (20001, 7000)}


def test_restricted_egress_opens_only_to_the_members_dns_and_the_given_api_server():
    objects = filtered(store(policy(policyTypes=["Egress"])), api_servers=API)
    assert reachable(objects, "egress", pod_with({"raftq.io/sidecar": "store"})) == [7000, 53, 7400, 7480]
    assert reachable(objects, "egress", HostPeer("192.0.2.1")) == [53, 6443]
    assert reachable(objects, "egress", HostPeer("192.0.2.2")) == [53]
    assert objects.one("NetworkPolicy", "store-raftq")["spec"]["policyTypes"] == ["Egress"]


def test_policy_that_allows_all_egress_needs_no_option():
    assert ("NetworkPolicy", "store-raftq") in filtered(store(policy(egress=[{}]))).names()


def test_unrestricted_pods_get_no_policy():
    elsewhere = policy() | {"metadata": {"name": "own", "namespace": "other"}}
    calico = an("NetworkPolicy", "calico", apiVersion="projectcalico.org/v3", spec={"selector": "app == 'other'"})
    objects = filtered(store(policy(podSelector={"matchLabels": {"app": "b"}}), elsewhere, calico), api_servers=API)
    assert ("NetworkPolicy", "store-raftq") not in objects.names()


# ------------------------------------------------------------------------------------------------------------- refusals

UNUSABLE = [
    {"metadata": {"name": "disk"}, "spec": {"volumeMode": "Block"}},
    {"metadata": {"name": "shared"}, "spec": {"accessModes": ["ReadOnlyMany"]}},
]
OPERATOR = {"kind": "Prometheus", "name": "main", "controller": True}
UNSUITABLE = {
    "operator": (
        parse(STORE.replace("shop}\nspec:\n", f"shop, ownerReferences: [{OPERATOR}]}}\nspec:\n")),
        {},
        "leader-services.md",
    ),
    "no StatefulSet": (store()[:1], {}, "leader-services.md"),
    "unknown name": (store(), {"statefulset": "shop"}, "one of: store"),
    "two StatefulSets": (store(second("cache", 3)), {}, "--statefulset"),
    "one replica": (store(spec={"replicas": None}), {}, "replicas: 1"),
    "no claim": (store(spec={"volumeClaimTemplates": None}), {}, "--add-claim"),
    "no writable files": (store(spec={"volumeClaimTemplates": UNUSABLE}), {}, "--add-claim"),
    "unknown volume": (store(), {"volume": "data"}, "one of: files"),
    "no serviceName": (store(spec={"serviceName": ""}), {}, "no serviceName"),
    "no Service": (store()[1:], {}, "lacks the Service store"),
    "label in serviceName": (store(service={"selector": SELECTOR | {"role": "leader"}}), {}, "never the leader label"),
    "no port": (store(service={"ports": None}, container={"ports": None}), {}, "--port"),
    "bound default account": (store(binding("default")), {}, "ServiceAccount of their own"),
    "host network": (store(pod={"hostNetwork": True}), {}, "hostNetwork"),
    "node's DNS": (store(pod={"dnsPolicy": "Default"}), {}, "ClusterFirst"),
    "container agent": (store(container={"name": "agent"}), {}, "container named agent"),
    "Raft port": (store(container={"ports": [{"containerPort": 7400}]}), {}, "port 7400"),
    "Service to the API's port": (store(service("web", {"port": 80, "targetPort": 7480})), {}, "port 7480"),
    "one port, two targets": (
        store(*(service(f"web-{n}", {"port": 80, "targetPort": n}) for n in (1, 2))),
        {},
        "--port 2",
    ),
    "own Service to another proxy": (
        store(service("store-leader", {"port": 7000, "targetPort": 8081}, selector=LEADER)),
        {},
        "port 8081",
    ),
    "policy that may not apply": (
        [*parse(STORE.replace(", namespace: shop", "")), policy() | {"metadata": {"name": "a", "namespace": "jobs"}}],
        {},
        "StatefulSet's namespace",
    ),
    "all ports open to others": (
        store(policy(ingress=[{"ports": [{"port": 8000, "endPort": 65535}]}])),
        {},
        "--no-proxy",
    ),
    "name of an object": (store(an("ConfigMap", "store-bootstrap")), {}, "ConfigMap named store-bootstrap"),
    "other leader Service": (store(service("store-leader", {"port": 1})), {}, "Service named store-leader"),
    "long name": (parse(STORE.replace("store", "s" * 50)), {}, "--no-direct-route"),
    "label in use": (store(), {"settings": {"label_key": "app.kubernetes.io/name"}}, "--set label_key"),
    "restricted egress": (store(policy(egress=[{"ports": [{"port": 443}]}])), {}, "--api-server"),
    "proxy without a token": (store(), {"settings": {"auth_reads": "on"}}, "--no-proxy"),
    "only UDP, no probe": (
        store(service={"ports": [{"port": 53, "protocol": "UDP"}]}, container={"readinessProbe": None}),
        {},
        "no readiness probe",
    ),
}


@pytest.mark.parametrize(("objects", "options", "remedy"), UNSUITABLE.values(), ids=UNSUITABLE)
def test_unsuitable_manifests_are_refused_with_a_remedy(objects, options, remedy):
    with pytest.raises(Unsuitable, match=remedy):
        filtered(objects, **options)
