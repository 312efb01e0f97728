"""The pods that the chart renders from the values of examples/redis_replicas."""

import yaml

from examples.redis_replicas.keeper.__main__ import read_timeout_s
from tests.support.deploy.rendered_chart import Deployment, selected
from tests.support.documented_commands import values_blocks
from tests.support.paths import REPOSITORY

EXAMPLE = REPOSITORY / "examples" / "redis_replicas"


def test_deleted_pod_outlasts_a_stall_of_the_primary_and_one_of_its_successor(deployment: Deployment) -> None:
    chart = deployment.template(files=(EXAMPLE / "values.yaml",), kubernetes="1.30.0")
    pod = chart.pod()["spec"]
    containers = {each["name"]: each for each in pod["containers"]}
    variables = {each["name"]: each.get("value") for name in ("agent", "keeper") for each in containers[name]["env"]}
    lifetimes_s = [containers[name]["lifecycle"]["preStop"]["sleep"]["seconds"] for name in ("redis", "keeper")]
    stalls_s = 2 * read_timeout_s(variables)
    assert min(lifetimes_s) >= stalls_s
    # The successor asks only those keepers whose agents are connected.
    assert int(variables["RAFTQ_ENDPOINT_SETTLE_MS"]) / 1000 >= stalls_s
    assert pod["terminationGracePeriodSeconds"] > max(lifetimes_s)


def test_documented_affinity_selects_the_pods_of_the_example(deployment: Deployment) -> None:
    [block] = [each for each in values_blocks() if each.page == "examples/redis_replicas/README.md"]
    pod = deployment.template(files=(EXAMPLE / "values.yaml",), **yaml.safe_load(block.text)).pod()
    [rule] = pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert selected(rule["labelSelector"]["matchLabels"], pod["metadata"]["labels"])
