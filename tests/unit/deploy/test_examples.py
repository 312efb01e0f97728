"""The values in examples/kubernetes start a worker in the agents' pods, even in a new cluster."""

from pathlib import Path

from raftq_k8s.config.loader import load_config
from tests.support.deploy.rendered_chart import Deployment
from tests.support.paths import REPOSITORY

EXAMPLE = REPOSITORY / "examples" / "kubernetes"


def test_agent_waits_for_the_reports_of_the_worker(deployment: Deployment) -> None:
    agent = deployment.template(files=(EXAMPLE / "values.yaml",)).agent()
    given = {each["name"]: each.get("value") for each in agent["env"]}
    config = load_config([], {name: value for name, value in given.items() if name.startswith("RAFTQ_APPLICATION_")})
    assert (config.application_mode, config.application_status_source) == ("exclusive", "put")


def test_worker_finds_the_token_that_the_agents_write(deployment: Deployment) -> None:
    chart = deployment.template(files=(EXAMPLE / "values.yaml",))
    spec = chart.pod()["spec"]
    worker = next(each for each in spec["containers"] if each["name"] == "worker")
    [mount] = worker["volumeMounts"]
    secret = next(each["secret"] for each in spec["volumes"] if each["name"] == mount["name"])
    assert secret["secretName"] == chart.one("Secret")["metadata"]["name"]
    [item] = secret["items"]
    assert item["key"] == "token"
    token_file = worker["args"][worker["args"].index("--token-file") + 1]
    assert Path(mount["mountPath"], item["path"]) == Path(token_file)


def test_pod_starts_before_the_secret_has_been_filled(deployment: Deployment) -> None:
    chart = deployment.template(files=(EXAMPLE / "values.yaml",))
    assert "data" not in chart.one("Secret")
    volumes = chart.pod()["spec"]["volumes"]
    assert all(each["secret"]["optional"] for each in volumes if "secret" in each)
