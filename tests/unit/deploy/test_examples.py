"""The examples reach the agents safely, and those in the agents' pods start even in a new cluster."""

import re
from itertools import pairwise
from urllib.parse import SplitResult, urlsplit

import pytest

from raftq_k8s.config.loader import load_config
from raftq_k8s.util.certificate_names import http_api_names
from raftq_k8s.util.host_port import is_loopback
from tests.support.deploy.rendered_chart import Deployment
from tests.support.paths import REPOSITORY

EXAMPLES = REPOSITORY / "examples"
SUFFIXES = {".go", ".md", ".py", ".sh", ".yaml"}
AGENT_URL = re.compile(r"""https?://[^\s/"'`]+:7480""")
WITH_TOKEN = {"kubernetes": "worker", "redis_replicas": "keeper", "tickets": "tickets", "tickets_go": "tickets"}
"""The examples that need the API token, and the container that sends it."""


def test_agent_waits_for_the_reports_of_the_worker(deployment: Deployment) -> None:
    agent = deployment.template(files=(EXAMPLES / "kubernetes" / "values.yaml",)).agent()
    given = {each["name"]: each.get("value") for each in agent["env"]}
    config = load_config([], {name: value for name, value in given.items() if name.startswith("RAFTQ_APPLICATION_")})
    assert (config.application_mode, config.application_status_source) == ("exclusive", "put")


@pytest.mark.parametrize("example", WITH_TOKEN)
def test_container_finds_the_token_that_the_agents_write(deployment: Deployment, example: str) -> None:
    chart = deployment.template(files=(EXAMPLES / example / "values.yaml",))
    spec = chart.pod()["spec"]
    container = next(each for each in spec["containers"] if each["name"] == WITH_TOKEN[example])
    [mount] = [each for each in container["volumeMounts"] if each["name"] == "raftq-client"]
    secret = next(each["secret"] for each in spec["volumes"] if each["name"] == mount["name"])
    assert secret["secretName"] == chart.one("Secret")["metadata"]["name"]
    files = {each["key"]: f"{mount['mountPath']}/{each['path']}" for each in secret["items"]}
    assert files.keys() == {"token", "ca.crt"}, "the Secret's other keys are credentials of the agents"
    assert "subPath" not in mount, "the kubelet would not update the file in a rotation"
    options = dict(pairwise(container.get("args", ())))
    variables = {each["name"]: each.get("value") for each in container.get("env", ())}
    assert options.get("--token-file", variables.get("TOKEN_FILE")) == files["token"]
    if container["name"] == "tickets":
        assert variables["CA_FILE"] == files["ca.crt"]


@pytest.mark.parametrize("example", WITH_TOKEN)
def test_pod_starts_before_the_secret_has_been_filled(deployment: Deployment, example: str) -> None:
    chart = deployment.template(files=(EXAMPLES / example / "values.yaml",))
    assert "data" not in chart.one("Secret")
    spec = chart.pod()["spec"]
    assert all(each["secret"]["optional"] for each in spec["volumes"] if "secret" in each)
    sources = [each.get("valueFrom", {}) for container in spec["containers"] for each in container.get("env", ())]
    secrets = {each["secretKeyRef"]["name"] for each in sources if "secretKeyRef" in each}
    assert chart.one("Secret")["metadata"]["name"] not in secrets


def addresses_of_other_pods() -> list[tuple[str, SplitResult]]:
    """Return each URL in examples/ that has the agents' HTTP port and is not on loopback, with the file's name."""
    texts = {path: path.read_text() for path in EXAMPLES.rglob("*") if path.suffix in SUFFIXES}
    found = [(path, urlsplit(url)) for path, text in texts.items() for url in AGENT_URL.findall(text)]
    return [(str(path.relative_to(EXAMPLES)), url) for path, url in found if not is_loopback(url.hostname or "")]


def test_no_example_reaches_the_agent_of_another_pod_over_plain_http() -> None:
    found = addresses_of_other_pods()
    assert [(file, url.geturl()) for file, url in found if url.scheme != "https"] == []
    singletons = {str(path.relative_to(EXAMPLES)) for path in EXAMPLES.glob("*/deployment.yaml")}
    assert singletons <= {file for file, _ in found}, "an address without a scheme or a port escapes this check"


def test_generated_certificate_has_the_names_that_the_examples_use() -> None:
    assert {url.hostname for _, url in addresses_of_other_pods()} <= set(http_api_names("raftq", "raftq"))
