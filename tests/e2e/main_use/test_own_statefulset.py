"""Follows the guides of `raftq sidecar` and the Kustomize component, in a namespace that denies all traffic.

The policies also block this machine, so requests to the application start in pods.
"""

import asyncio
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from deploy.monitoring.without_operator import scrape_config
from tests.support import processes, timeouts
from tests.support.cluster.admission import admission_policies
from tests.support.cluster.cluster_access import Access, CommandFailed, Image, kubectl, run
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.cluster.route_history import leaders
from tests.support.deploy.dashboard_files import PLACEHOLDER, panel, with_variables
from tests.support.deploy.own_statefulset import (
    COMPONENT_GUIDE,
    FILTER_GUIDE,
    STORE,
    example_file,
    from_guide,
    proxy_patch,
    store_chart,
)
from tests.support.deploy.prometheus_server import PrometheusServer
from tests.support.deploy.prometheus_targets import scraped
from tests.support.deploy.rendered_chart import parse
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM_3, PROMETHEUS
from tests.support.waiting import eventually, until

PODS = ("store-0", "store-1", "store-2")
PANELS = ("Leader", "Term", "Ready leaders", "Failure tolerance", "Voters", "Roles over time", "Leader routing")
USERS_POLICIES = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: visitors}
spec: {podSelector: {matchExpressions: [{key: run, operator: Exists}]}, policyTypes: [Egress], egress: [{}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: clients}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: store}}
  ingress: [{from: [{podSelector: {matchLabels: {run: client}}}], ports: [{port: 7000}, {port: 17000}]}]
"""
TEMPLATE = (
    STORE.replace("PYTHON_IMAGE", "{{ .Values.image }}")
    .replace(", namespace: shop", "")
    .replace("50m", '{{ .Values.cpu | default "50m" }}')
    .replace("shelves}}", "shelves{{ range $key, $text := .Values.podLabels }}, {{ $key }}: {{ $text }}{{ end }} } }")
)
"""The store as the template of a chart."""
READ_OWNERS = """
import sys, urllib.request
for host in sys.argv[1:]:
    print(urllib.request.urlopen(f"http://{host}/owner", timeout=5).read().decode())
"""
OPEN_PORTS = """
import socket, sys
socket.setdefaulttimeout(2)
print(*(port for port in (7000, 7400, 7480, 17000) if not socket.socket().connect_ex((sys.argv[1], port))))
"""


class GuideReader:
    """Saves the guide's files in a folder and runs its commands there, with the placeholders filled in."""

    def __init__(self, release: Release, image: Image, folder: Path) -> None:
        self.namespace, self.kubectl, self.get, self.watch = (
            release.namespace,
            release.kubectl,
            release.get,
            release.watch,
        )
        self.folder = folder
        api = json.loads(kubectl("get", "endpointslice", "kubernetes", "--namespace=default", "--output=json"))
        self.api_server = f"{api['endpoints'][0]['addresses'][0]}:{api['ports'][0]['port']}"
        version = f"digest: '{image.digest}'" if image.digest else f"newTag: '{image.tag}'"
        self._placeholders = {
            r"\bshop\b": self.namespace,
            "CLONE": str(REPOSITORY),
            r"\b(PYTHON_)?IMAGE\b": image.name,
            "CHART": str(folder / "chart"),
            "(?<= )deploy/helm": str(REPOSITORY / "deploy/helm"),
            r"registry\.example\.org[^}]*": f"'{image.repository}', {version}",
            "API_ADDRESS": api["endpoints"][0]["addresses"][0],
            "API_PORT": str(api["ports"][0]["port"]),
        }

    def _filled_in(self, text: str) -> str:
        for pattern, value in self._placeholders.items():
            text = re.sub(pattern, value, text)
        return text

    def save(self, name: str, text: str = "") -> None:
        (self.folder / name).write_text(self._filled_in(text or example_file(name)))

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.folder / name).read_text()
        assert old in text
        self.save(name, text.replace(old, new))

    def shell(self, commands: str) -> str:
        script = 'unset "${!RAFTQ_@}"; cd "$1"; PATH="$PATH:$2"; export HELM_DATA_HOME=$1; set -o pipefail\n'
        script += self._filled_in(commands)
        return run("bash", "-ec", script, "guide", self.folder, Path(sys.executable).parent)

    def follow(self, words: str, page: str = COMPONENT_GUIDE) -> str:
        return self.shell(from_guide(words, page))

    def raftq(self, command: str) -> Any:
        return json.loads(
            eventually(lambda: self.shell(f"raftq --namespace shop {command} --json"), command, every_s=1.0)
        )

    def python(self, pod: str, script: str, *arguments: str) -> list[str]:
        return self.kubectl("exec", pod, "--", "python3", "-c", script, *arguments).split()

    def addresses(self) -> list[str]:
        return [self.watch.pods.state[name].address for name in PODS]

    def wait_routed(self) -> Any:
        """Wait until all members are healthy and a client reads the leader's volume. Return the cluster's status."""

        def routed() -> Any:
            status = self.raftq("status")
            labelled = [each.name for each in leaders(self.watch.pods.state)]
            answered = self.python("client", READ_OWNERS, "store-leader:7000")
            return status["tolerates"] == 1 and labelled == answered == [status["leader"]] and status

        return eventually(routed, "an answer from the leader", timeouts.RECOVERY_S, every_s=1.0)

    def token(self) -> str:
        return self.kubectl("exec", PODS[0], "--container=agent", "--", "sh", "-c", 'cat "$RAFTQ_TOKEN_FILE"')

    def credentials_on_volumes(self) -> list[str]:
        find = ("find", "/var/lib/store/raftq", "-name", "*.token", "-o", "-name", "*.secret", "-o", "-name", "*.key")
        return [file for pod in PODS for file in self.kubectl("exec", pod, "--", *find).split()]

    def describe_workload(self) -> dict[str, Any]:
        """Return everything that must be the same again after the agent's removal."""
        kinds = "serviceaccount,role,rolebinding,secret,configmap,networkpolicy,service,statefulset,pvc"
        objects = json.loads(self.kubectl("get", kinds, "--selector=owner!=helm", "--output=json"))["items"]
        files = "ls -A /var/lib/store; sha256sum /var/lib/store/*"
        return {pod: self.kubectl("exec", pod, "--", "sh", "-c", files) for pod in PODS} | {
            f"{each['kind']}/{meta['name']}": (meta["uid"], meta.get("labels"), each.get("spec"))
            for each in objects
            for meta in [each["metadata"]]
        }


@pytest.fixture
def release(access: Access, faults: Faults) -> Iterator[Release]:
    """Watch the namespace, and show the store's pods after a failure. The raftq chart is not installed."""
    with (
        namespace("store") as name,
        faults.enforced_policies(),
        admission_policies(name),
        Release(access, name) as release,
    ):
        release.members = PODS
        yield release
        release.watch.assert_never_two_leaders("store-leader")
        release.watch.assert_no_extra_gaps()


@pytest.fixture
def user(release: Release, image: Image, tmp_path: Path) -> GuideReader:
    """Start a client that may reach the store, and a stranger that may not."""
    user = GuideReader(release, image, tmp_path)
    restricted = parse(STORE).pod()["spec"]
    idle = {"name": "idle", "image": image.name, "command": ["sleep", "infinity"]}
    idle |= {field: restricted["containers"][0][field] for field in ("securityContext", "resources")}
    for name in ("client", "stranger"):
        overrides = json.dumps({"spec": restricted | {"containers": [idle]}})
        user.kubectl("run", name, f"--image={image.name}", f"--overrides={overrides}")
    return user


@pytest.fixture
def plain_user(access: Access, image: Image, tmp_path: Path) -> Iterator[GuideReader]:
    """Return a user in a namespace without policies and clients."""
    with namespace("store") as name, Release(access, name) as release:
        release.members = PODS
        yield GuideReader(release, image, tmp_path)


def fill_store(user: GuideReader) -> None:
    user.kubectl("rollout", "status", "statefulset", "store")
    for pod in PODS:
        fill = f"cd /var/lib/store; echo {pod} > owner; head -c 1000000 /dev/urandom > goods"
        user.kubectl("exec", pod, "--", "sh", "-c", fill)


def apply_store(user: GuideReader) -> None:
    user.kubectl("apply", "--filename=-", feed=USERS_POLICIES)
    user.save("store.yaml", STORE)
    user.shell("kubectl apply --filename store.yaml")
    fill_store(user)


def add_agent(user: GuideReader) -> None:
    user.follow("cp -R")
    for name in ("kustomization.yaml", "ingress.yaml", "egress.yaml", "leader.yaml"):
        user.save(name)
    user.edit("kustomization.yaml", "[store.yaml]", "[store.yaml, ingress.yaml, egress.yaml]")
    user.follow("apply --kustomize")
    user.shell("kubectl --namespace shop apply --filename leader.yaml")


def add_proxy(user: GuideReader) -> None:
    user.save("kustomization.yaml", (user.folder / "kustomization.yaml").read_text() + proxy_patch())
    for name in ("ingress.yaml", "egress.yaml"):
        user.edit(name, "{port: 7480}", "{port: 7480}, {port: 7000}")
    user.follow("apply --kustomize")
    user.edit("leader.yaml", "targetPort: 7000", "targetPort: 17000")
    user.shell("kubectl --namespace shop apply --filename leader.yaml")


def assert_only_the_client_is_admitted(user: GuideReader, *ports: str) -> None:
    for address in user.addresses():
        assert user.python("client", OPEN_PORTS, address) == [*ports]
        assert user.python("stranger", OPEN_PORTS, address) == []


def assert_permissions_are_narrow(user: GuideReader) -> None:
    assert "serviceaccount" not in user.kubectl("exec", PODS[0], "--", "cat", "/proc/mounts")
    write = "from urllib.request import *; urlopen(Request('http://127.0.0.1:7480/v1/data/a', b'1', method='PUT'))"
    with pytest.raises(CommandFailed, match="HTTP Error 401"):
        user.python(PODS[0], write)
    as_agent = ("--dry-run=server", f"--as=system:serviceaccount:{user.namespace}:store-raftq")
    with pytest.raises(CommandFailed, match="cannot patch"):
        user.kubectl("label", "pod", "client", "role=follower", *as_agent)
    with pytest.raises(CommandFailed, match="ValidatingAdmissionPolicy 'raftq-pods"):
        user.kubectl("label", "pod", PODS[0], "colour=blue", *as_agent)


def assert_commands_work(user: GuideReader) -> None:
    eventually(lambda: user.follow("shop history"), "status, doctor and history to succeed")
    [routes] = [each for each in user.raftq("--release store doctor")["findings"] if each["check"] == "endpoints"]
    assert routes["state"] == "ok"
    assert "store-leader" in routes["found"]
    assert user.raftq("history")["failovers"]
    eventually(lambda: user.kubectl("exec", PODS[0], "--container=agent", "--", "raftq", "doctor"), "doctor in a pod")


def kill_the_leader_and_restart_all_pods(user: GuideReader, faults: Faults) -> None:
    killed = user.wait_routed()
    faults.kill(user.namespace, [killed["leader"]])
    assert user.wait_routed()["term"] > killed["term"]
    assert_commands_work(user)

    user.kubectl("delete", "pods", *PODS)
    user.kubectl("rollout", "status", "statefulset", "store")


async def assert_monitoring_works(user: GuideReader, faults: Faults) -> None:
    """Scrape the PodMonitor's targets through forwarded ports, and evaluate the guide's alerts without their delays."""
    user.edit("kustomization.yaml", "[raftq-sidecar]", "[raftq-sidecar, raftq-sidecar/pod-monitor]")
    monitor = parse(user.shell("kubectl kustomize")).one("PodMonitor")
    pods = json.loads(user.kubectl("get", "pods", "--output=json"))["items"]
    targets = eventually(lambda: scraped(scrape_config(monitor), pods, user.folder), "the targets")
    assert sorted(each["pod"] for each in targets) == [*PODS]
    labels = {name: targets[0][name] for name in ("namespace", "cluster")}
    user.follow("helm template", FILTER_GUIDE)
    [group, _] = parse((user.folder / "monitoring.yaml").read_text()).one("PrometheusRule")["spec"]["groups"]
    alerts = {rule["alert"]: rule["expr"] for rule in group["rules"]}
    critical = [rule["alert"] for rule in group["rules"] if rule["labels"]["severity"] == "critical"]

    with ExitStack() as forwards:
        ports = {each["pod"]: forward(forwards, each) for each in targets}
        async with PrometheusServer("prometheus", user.folder, ports, [], labels) as server:

            async def is_quiet() -> bool:
                firing = [
                    name
                    for name in (*critical, "RaftqMemberDown", "RaftqMetricsAbsent")
                    if await server.now(alerts[name])
                ]
                return len(await server.now("raftq_term")) == len(PODS) and not firing

            await until(is_quiet, "a healthy cluster without alerts", every_s=0.5)
            for title in PANELS:
                for each in panel(title)["targets"]:
                    if each["legendFormat"] == PLACEHOLDER:  # it has data only if the other queries have none
                        continue
                    query = each["expr"].replace("$namespace", user.namespace).replace("$cluster", "store")
                    query = with_variables(query, time_range="5m", interval="1s", rate_interval="10s")
                    await until(partial(server.now, query), f"data for {query}", every_s=0.5)
            follower = next(name for name in PODS if user.watch.pods.state[name].role == "follower")
            with faults.frozen(user.namespace, follower):
                await until(
                    partial(server.now, alerts["RaftqMemberDown"]), "the alert for a frozen member", every_s=0.5
                )


def forward(stack: ExitStack, target: dict[str, str]) -> int:
    """Forward a loopback port to a scrape target until `stack` closes, and return that port."""
    port = target["__address__"].rpartition(":")[2]
    command = ["kubectl", "--namespace", target["namespace"], "port-forward", target["pod"], f":{port}"]
    process = stack.enter_context(
        processes.Popen(command, stdout=subprocess.PIPE, text=True, timeout=timeouts.COMMAND_S)
    )
    stack.callback(process.terminate)
    return int(re.search(r"127\.0\.0\.1:(\d+)", process.stdout.readline())[1])


@pytest.mark.long
@pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S)  # the pods start five times, one after the other
@PROMETHEUS.mark
def test_component_adds_the_label_and_is_removed_without_a_trace(user: GuideReader, faults: Faults) -> None:
    apply_store(user)
    original = user.describe_workload()

    add_agent(user)
    first = user.wait_routed()
    assert user.get("configmap", "store-bootstrap")["data"]["cluster"] == first["cluster"]
    assert_only_the_client_is_admitted(user, "7000")
    assert_permissions_are_narrow(user)
    user.raftq("data put shelves 12")

    kill_the_leader_and_restart_all_pods(user, faults)
    assert user.wait_routed()["cluster"] == first["cluster"]
    assert user.shell("raftq --namespace shop data get shelves").strip() == "12"

    add_proxy(user)
    proxies = [f"{address}:17000" for address in user.addresses()]
    eventually(
        lambda: [user.wait_routed()["leader"]] * len(PODS) == user.python("client", READ_OWNERS, *proxies),
        "every proxy to forward to the leader",
    )
    assert_only_the_client_is_admitted(user, "7000", "17000")
    asyncio.run(assert_monitoring_works(user, faults))

    user.shell("kubectl --namespace shop delete --filename leader.yaml; kubectl apply --filename store.yaml")
    user.follow("rm -r", FILTER_GUIDE)
    assert user.describe_workload() == original
    assert [user.get("pod", name)["metadata"]["labels"].get("role") for name in PODS] == [None] * len(PODS)


def add_guard(user: GuideReader) -> None:
    """Save the values of the Helm release in the guide's file, and add the guard to them."""
    user.follow("helm get values", FILTER_GUIDE)
    with (user.folder / "store-values.yaml").open("a") as values:
        values.write(from_guide("podLabels", FILTER_GUIDE))


@pytest.mark.long
@pytest.mark.timeout(3 * timeouts.LONG_CLUSTER_TEST_S)  # the pods start seven times, one after the other
def test_post_renderer_adds_the_label_to_a_helm_release_and_is_removed_without_a_trace(
    user: GuideReader, faults: Faults
) -> None:
    """The chart's only Service is headless and has clients, so unready pods have no DNS names."""
    policies = USERS_POLICIES.replace(", {port: 17000}", "")
    store_chart(user.folder, f"{TEMPLATE}---{policies}")
    user.shell("helm install store CHART --namespace shop --set image=IMAGE")
    add_guard(user)
    user.shell("helm plugin install deploy/helm/raftq-plugin")
    fill_store(user)
    original = user.describe_workload()
    upgrade = from_guide("--post-renderer", FILTER_GUIDE).strip()
    without_filter = "helm upgrade store CHART --namespace shop --set image=IMAGE --wait"
    with pytest.raises(CommandFailed, match="--api-server"):
        user.follow("helm get manifest", FILTER_GUIDE)
    upgrade += f" --post-renderer-args --api-server={user.api_server}"

    user.shell(upgrade)
    eventually(lambda: user.follow("shop doctor", FILTER_GUIDE), "the guide's check to succeed")
    first, token = user.wait_routed(), user.token()
    assert len(user.kubectl("get", "controllerrevisions", "--output=name").split()) == 2
    assert user.python("client", READ_OWNERS, "store-leader-direct:7000") == [first["leader"]]
    assert_only_the_client_is_admitted(user, "7000", "17000")
    assert_permissions_are_narrow(user)
    assert user.credentials_on_volumes() == []
    user.raftq("data put shelves 12")

    user.shell(f"{upgrade} --set cpu=40m")
    kill_the_leader_and_restart_all_pods(user, faults)
    user.wait_routed()

    user.shell(without_filter)  # by mistake, and without the guard
    user.shell(upgrade)
    assert (user.wait_routed()["cluster"], user.token()) == (first["cluster"], token)
    assert user.shell("raftq --namespace shop data get shelves").strip() == "12"

    user.shell(without_filter)
    assert "--post-renderer" in user.shell("raftq --namespace shop doctor || true")
    user.follow("rm -r", FILTER_GUIDE)
    assert "--post-renderer" not in user.shell("raftq --namespace shop doctor || true")
    assert user.describe_workload() == original


@pytest.mark.long
@pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S)
def test_installation_of_the_component_switches_to_the_filter(user: GuideReader) -> None:
    apply_store(user)
    add_agent(user)
    first, token = user.wait_routed(), user.token()
    user.raftq("data put shelves 12")
    assert user.credentials_on_volumes() == []
    user.edit("ingress.yaml", "{port: 7480}", "{port: 7480}, {port: 7000}")
    user.edit("egress.yaml", "{port: 7480}", "{port: 7480}, {port: 7000}")
    user.shell("kubectl --namespace shop apply --filename ingress.yaml,egress.yaml")

    user.follow("store.yaml leader.yaml")
    user.kubectl("rollout", "status", "statefulset", "store")
    user.shell(from_guide("store.yaml leader.yaml", COMPONENT_GUIDE).replace(" leader.yaml", ""))
    assert (user.wait_routed()["cluster"], user.token()) == (first["cluster"], token)
    assert user.shell("raftq --namespace shop data get shelves").strip() == "12"
    assert user.credentials_on_volumes() == []


def install_without_pods(user: GuideReader, helm: str) -> str:
    """Install the store's chart, add the agent with the guard, and return the guide's command for upgrades."""
    store_chart(user.folder, TEMPLATE.replace("replicas: 3", "replicas: 0"))
    if helm == "helm":
        user.shell("helm plugin install deploy/helm/raftq-plugin")
    upgrade = from_guide("--post-renderer", FILTER_GUIDE).replace("helm", helm, 1).replace(" --wait", "")
    user.shell(f"{helm} install store CHART --namespace shop --set image=IMAGE")
    add_guard(user)
    user.shell(upgrade)
    user.kubectl("patch", "secret", "store-raftq-auth", '--patch={"stringData": {"token": "kept"}}')
    return upgrade


def sidecar_state(user: GuideReader) -> tuple[Any, ...]:
    services = user.kubectl("get", "services", "--output=name").split()
    return services, user.get("statefulset", "store")["spec"], user.get("secret", "store-raftq-auth")["data"]


def roll_back(user: GuideReader, helm: str, expected: tuple[Any, ...]) -> None:
    """Return to revision 2. Helm 3 reports a failure at first, although the sidecar is then in place."""
    command = f"{helm} rollback store 2 --namespace shop"
    if helm == "helm3":
        user.shell(f"{command} || true")
        assert sidecar_state(user) == expected
    user.shell(command)
    assert sidecar_state(user) == expected


BOTH_HELMS = pytest.mark.parametrize("helm", ["helm", pytest.param("helm3", marks=HELM_3.mark)])


@pytest.mark.long
@BOTH_HELMS
def test_guard_rejects_an_upgrade_without_the_post_renderer(plain_user: GuideReader, helm: str) -> None:
    upgrade = install_without_pods(plain_user, helm)
    before = sidecar_state(plain_user)
    with pytest.raises(CommandFailed, match="this release needs the post-renderer"):
        plain_user.shell(upgrade.partition("\\")[0])
    assert sidecar_state(plain_user) == before
    roll_back(plain_user, helm, before)
    plain_user.shell(upgrade)
    assert sidecar_state(plain_user) == before

    plain_user.edit("store-values.yaml", from_guide("podLabels", FILTER_GUIDE), "")
    plain_user.shell(from_guide("--reset-values", FILTER_GUIDE).replace("helm", helm, 1))
    services, spec, _ = sidecar_state(plain_user)
    assert (services, len(spec["template"]["spec"]["containers"])) == (["service/store"], 1)


@pytest.mark.long
@BOTH_HELMS
def test_rollback_restores_an_unguarded_sidecar_with_its_secret(plain_user: GuideReader, helm: str) -> None:
    install_without_pods(plain_user, helm)
    before = sidecar_state(plain_user)
    plain_user.shell(f"{helm} upgrade store CHART --namespace shop --set image=IMAGE")
    assert "service/store-leader" not in sidecar_state(plain_user)[0]
    roll_back(plain_user, helm, before)


@pytest.mark.long
@pytest.mark.timeout(2 * timeouts.LONG_CLUSTER_TEST_S)
def test_agents_fit_a_quota_and_keep_their_state_under_the_pods_own_user(plain_user: GuideReader) -> None:
    user = plain_user
    user.kubectl("create", "quota", "team", "--hard=limits.cpu=20")
    eventually(lambda: user.get("quota", "team").get("status"), "the quota to take effect")
    limited = STORE.replace("{requests: {cpu: 50m}}", "{requests: {cpu: 50m}, limits: {cpu: 1}}")
    user.save("store.yaml", limited.replace("fsGroup: 1000", "runAsGroup: 3000, fsGroup: 2000"))

    def apply(options: str) -> None:
        user.shell(f"raftq sidecar --image IMAGE {options} store.yaml | kubectl apply --filename -")

    apply("")
    eventually(lambda: "--resources limits.cpu=1" in user.shell("raftq --namespace shop doctor || true"), "the advice")
    apply("--resources limits.cpu=1 --run-as 65532")
    user.kubectl("rollout", "status", "statefulset", "store")
    user.raftq("data put shelves 12")
    cluster = user.raftq("status")["cluster"]

    apply("--resources limits.cpu=1")
    user.kubectl("rollout", "status", "statefulset", "store")
    for pod in PODS:
        ids = user.kubectl(
            "exec", pod, "--container=agent", "--", "sh", "-c", "id -u; id -g; stat -c %u /data/raftq.sqlite"
        )
        assert ids.split() == ["1000", "3000", "65532"]
    user.raftq("data put doors 2")
    eventually(lambda: user.raftq("status")["tolerates"] == 1, "three healthy members")
    assert user.raftq("status")["cluster"] == cluster
    assert user.shell("raftq --namespace shop data get shelves").strip() == "12"
