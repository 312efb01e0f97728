"""The singleton Deployments in examples/."""

import pytest
import yaml

from raftq_k8s.cli.optional.adopt.agents_ca import ConfigMapKey, find_ca_sources, find_volume
from tests.support.paths import REPOSITORY

DEPLOYMENTS = sorted(REPOSITORY.glob("examples/*/deployment.yaml"))


def pod_in(path):
    (deployment,) = (each for each in yaml.safe_load_all(path.read_text()) if each["kind"] == "Deployment")
    return deployment["spec"]["template"]["spec"]


@pytest.mark.parametrize("path", DEPLOYMENTS, ids=lambda path: path.parent.name)
def test_token_outlives_an_outage_of_the_kubernetes_api(path):
    """The kubelet renews the service account token after 80% of its lifetime, which leaves 4.8 hours."""
    sources = [source for volume in pod_in(path)["volumes"] for source in volume["projected"]["sources"]]
    tokens = [source["serviceAccountToken"] for source in sources if "serviceAccountToken" in source]
    assert tokens == [{"audience": "raftq", "path": "token", "expirationSeconds": 86_400}]


@pytest.mark.parametrize("path", DEPLOYMENTS, ids=lambda path: path.parent.name)
def test_ca_is_mounted_as_raftq_adopt_mounts_a_configmap(path):
    pod = pod_in(path)
    (container,) = pod["containers"]
    assert find_ca_sources(find_volume(pod, container)["projected"]["sources"]) == [ConfigMapKey("raftq-ca").source]
