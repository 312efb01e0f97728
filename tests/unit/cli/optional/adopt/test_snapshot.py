"""`raftq adopt` reads what the checks need, and does without the lists that the user is not allowed to read."""

import msgspec
import pytest

from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.adopt.snapshot import find_release, read_workload
from raftq_k8s.kube.errors import KubeError, KubeUnreachable, error_for_status
from raftq_k8s.kube.verbs import KubeApi
from raftq_k8s.release import OLDEST_SUPPORTED, VERSION
from tests.support.cli.fake_pods_api import identity
from tests.support.cli.listed_deployments import deployment, leader_service
from tests.support.cli.listed_neighbors import ROUTED, nodes, policy, quota, running


class ListedApi(KubeApi):
    """Serves objects and lists by the end of their path. Any other request gets the HTTP status `otherwise`."""

    def __init__(self, served, otherwise=403):
        super().__init__("shop")
        self._served, self._otherwise = served, otherwise

    def in_namespace(self, namespace):
        return self

    async def call(self, request, decode):
        for end, found in self._served.items():
            if request.path.endswith(f"/{end}"):
                return decode(msgspec.json.encode({"items": found} if isinstance(found, list) else found))
        raise error_for_status(self._otherwise, request.path)


async def test_neighbors_are_read_without_terminated_pods():
    (pod,), limit = running()["pods"], quota("pods", hard="2", used="1")
    served = {
        "deployments/jobs": deployment(pod={"hostNetwork": True}),
        "pods": [pod, pod | {"status": {"phase": "Failed"}}],
        "services": [leader_service()],
        "endpointslices": [ROUTED],
        "nodes": nodes(2),
        "resourcequotas": [limit],
        "networkpolicies": [policy()],
    }
    found = await read_workload(ListedApi(served), "jobs")
    assert (found.pods, found.routes, [*found.nodes]) == ([pod], (ROUTED,), nodes(2))
    assert (found.quotas, found.policies) == ((limit,), (policy(),))


async def test_forbidden_list_is_recorded_only_if_it_is_needed():
    found = await read_workload(ListedApi({"deployments/jobs": deployment()}), "jobs")
    assert found.unreadable & {"Service", "NetworkPolicy", "Node", "Ingress"} == {"Service", "NetworkPolicy"}


async def test_failure_of_the_api_is_not_taken_for_an_empty_list():
    with pytest.raises(KubeUnreachable):
        await read_workload(ListedApi({"deployments/jobs": deployment()}, 503), "jobs")


@pytest.mark.parametrize(
    ("plural", "named"),
    [
        ("statefulsets", "StatefulSet.*singletons.md#add-the-wrapper-by-hand"),
        ("daemonsets", "DaemonSet.*singletons.md#add-the-wrapper-by-hand"),
        ("cronjobs", "CronJob.*concurrencyPolicy"),
        ("secrets", "no Deployment jobs"),
    ],
)
async def test_other_workload_with_that_name_is_explained(plural, named):
    with pytest.raises(KubeError, match=named):
        await read_workload(ListedApi({f"{plural}/jobs": {}}, 404), "jobs")


async def test_pull_secrets_and_port_name_of_the_agents_are_read():
    metadata = identity("raftq") | {"namespace": "raftq", "labels": {"app.kubernetes.io/instance": "raftq"}}
    ports = [{"name": "raft", "containerPort": 7400}, {"name": "raftq-http", "containerPort": 7480}]
    pod = {"containers": [{"name": "agent", "ports": ports}], "imagePullSecrets": [{"name": "mirror"}]}
    served = {
        "services": [{"metadata": metadata, "spec": {"ports": [{"name": "http", "port": 7480}]}}],
        "pods": [{"metadata": metadata, "spec": pod}],
    }
    agents = (await find_release(ListedApi(served), "raftq", None)).agents
    assert (agents.pull_secrets, agents.port_name) == (("mirror",), "raftq-http")


@pytest.mark.parametrize("name", [None, "raftq"])
async def test_release_is_the_one_that_the_service_selects_even_if_argo_cd_has_relabelled_it(name):
    metadata = identity("raftq") | {"namespace": "raftq", "labels": {"app.kubernetes.io/instance": "application"}}
    spec = {"selector": {"app.kubernetes.io/instance": "raftq"}, "ports": [{"name": "http", "port": 7480}]}
    served = {
        "services": [{"metadata": metadata, "spec": spec}],
        "pods": [{"metadata": metadata, "spec": {"containers": [{"name": "agent"}]}}],
    }
    assert (await find_release(ListedApi(served), "raftq", name)).name == "raftq"
    with pytest.raises(KubeError, match="for the Helm release application"):
        await find_release(ListedApi(served), "raftq", "application")


def agents_of_version(version):
    labels = {"app.kubernetes.io/instance": "raftq"} | ({"app.kubernetes.io/version": version} if version else {})
    metadata = identity("raftq") | {"namespace": "raftq", "labels": labels}
    return ListedApi(
        {
            "services": [{"metadata": metadata, "spec": {"ports": [{"name": "http", "port": 7480}]}}],
            "pods": [{"metadata": metadata, "spec": {"containers": [{"name": "agent"}]}}],
        }
    )


@pytest.mark.parametrize(
    "version",
    [OLDEST_SUPPORTED, VERSION, f"{OLDEST_SUPPORTED}-1a2b3c", f"v{VERSION}", "0.100.0", "latest", "0123abc", "0", None],
)
async def test_release_is_accepted_unless_its_label_names_an_unsupported_version(version):
    assert (await find_release(agents_of_version(version), "raftq", None)).name == "raftq"


@pytest.mark.parametrize("version", ["0.2.0", "0.9.0", "0.14.0", "v0.14.0", "0.14.0-1a2b3c"])
async def test_release_of_an_unsupported_version_is_refused(version):
    with pytest.raises(CannotAdopt, match=OLDEST_SUPPORTED):
        await find_release(agents_of_version(version), "raftq", None)
