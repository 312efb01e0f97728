"""Real agents with the generated CA and a fake Kubernetes API: a new installation, and the roll from the release."""

import json
import ssl
import tarfile
from base64 import b64decode
from contextlib import asynccontextmanager, contextmanager

import aiohttp
import pytest
from aiohttp import web

from raftq_k8s.cli.common.suggestions import KubeContext, selected
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.optional.adopt.agents_ca import ConfigMapKey
from raftq_k8s.cli.optional.adopt.injection import AdoptedProgram, AgentsInfo, wrapper_patch
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.snapshot import connect
from raftq_k8s.client import Client
from raftq_k8s.controllers import generated_ca
from tests.support.agents.agent_process import run_command
from tests.support.agents.labelled_cluster import create_pods
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.cli.fake_pods_api import FakePodsApi, identity, kubeconfig, pod
from tests.support.cli.fixtures import selecting
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SERVER = "https://raftq.shop.svc:7480"
OTHER_CA = generated_ca.generate()["ca.crt"].decode()


class NamespacedApi(FakePodsApi):
    """Refuses to list the Deployments of all namespaces, and has a ConfigMap with a CA that the agents do not use."""

    def _more_routes(self):
        async def refuse(request):
            return web.json_response({"message": "deployments is forbidden"}, status=403)

        async def read(request):
            return web.json_response({"metadata": identity("raftq-ca"), "data": {"ca.crt": OTHER_CA}})

        return web.get("/apis/apps/v1/deployments", refuse), web.get(
            "/api/v1/namespaces/team/configmaps/raftq-ca", read
        )


class Installation:
    """Three agents with the settings for credentials and TLS that the chart gives them."""

    def __init__(self, folder, kube, *arguments):
        self.folder, self.kube = folder, kube
        self.cluster = PatientCluster(folder, arguments=("--profile", "fast", "--namespace", "shop", *arguments))
        kube.create_secret("raftq-auth")
        create_pods(kube, self.cluster)
        self._plain = {agent: (agent.command_prefix, agent.arguments) for agent in self.cluster.agents}

    def configure(self, agent, main):
        """Give an agent the program of a release, or else the current one with the generated CA."""
        files = {"peer-secret-file": "raftq.secret", "token-file": "raftq.token"}
        if main is None:
            files |= {"http-tls-cert": "raftq.tls.pem", "http-tls-key": "raftq.tls.pem", "http-tls-ca": "raftq.ca.crt"}
        prefix, arguments = self._plain[agent]
        agent.command_prefix = ["env", *map("=".join, variables_of(main).items()), *prefix]
        agent.arguments = [*arguments, "--auth-secret", str(self.folder / "mount")]
        agent.arguments += [f"--{option}={agent.data / name}" for option, name in files.items()]

    def secret(self, key):
        return b64decode(self.kube.secrets["raftq-auth"]["data"][key]).decode()

    async def get(self, agent, path, *, tls):
        """Return a response's text. With `tls`, verify the agent by Python's strict default rules."""
        options = {"headers": {"Authorization": f"Bearer {self.secret('token')}"}}
        if tls:
            context = ssl.create_default_context(cadata=self.secret("ca.crt"))
            options |= {"ssl": context, "server_hostname": "raftq.shop.svc"}
        url = f"{'https' if tls else 'http'}://127.0.0.1:{agent.http_port}{path}"
        async with aiohttp.ClientSession(raise_for_status=True) as http, http.get(url, **options) as response:
            return await response.text()

    async def until_all_see_all(self):
        async def is_complete():
            views = [json.loads(await self.get(each, "/v1/cluster", tls=False)) for each in self.cluster.agents]
            return all([member["version"] is not None for member in each["members"]] == [True] * 3 for each in views)

        await self.cluster.all_ready()
        await self.cluster.until(is_complete, "each agent to get the status of all", every_s=0.2)

    async def roll(self, main):
        for agent in reversed(self.cluster.agents):
            await agent.stop()
            self.configure(agent, main)
            agent.start()
            await self.until_all_see_all()

    @contextmanager
    def kubeconfig(self, *, has_tls, kind=FakePodsApi):
        """Yield a Kubernetes API for commands, whose pods lead to the first agent, and the kubeconfig for it."""
        api = kind(self.cluster.agents[0].http_port)
        try:
            variables = {"RAFTQ_HTTP_TLS_CERT": "/data/raftq.tls.pem"} if has_tls else {}
            api.pods = [pod(each.name, env=variables) for each in self.cluster.agents]
            api.secret = {"data": self.kube.secrets["raftq-auth"]["data"]}
            (config := self.folder / "kubeconfig").write_text(kubeconfig(api.port, {"token": "mine"}))
            yield api, str(config)
        finally:
            api.stop()

    async def as_adopt_finds_it(self):
        with self.kubeconfig(has_tls=True) as (api, config):
            metadata = identity("raftq") | {"labels": api.pods[0]["metadata"]["labels"]}
            api.lists["services"] = [{"metadata": metadata, "spec": {"ports": [{"name": "http", "port": 7480}]}}]
            with selecting(KubeContext("shop", kubeconfig=config)):
                async with RemoteClient(selected().cluster_options()) as client, connect(client, None) as connection:
                    return connection.agents

    async def doctor(self, deployments, **options):
        """Run the doctor with a kubeconfig, and return its findings about certificates and singletons."""
        with self.kubeconfig(**options) as (api, config):
            api.lists["deployments"] = deployments
            ended = await run_command("--namespace", "shop", "doctor", "--json", KUBECONFIG=config)
        found = json.loads(ended.output)["findings"]
        return [each for each in found if each["check"] in ("certificates", "singletons", "timeout")]


@asynccontextmanager
async def installed(folder, main, *arguments):
    async with FakeKubeApi() as kube:
        installation = Installation(folder, kube, *arguments)
        for agent in installation.cluster.agents:
            installation.configure(agent, main)
        async with installation.cluster:
            await installation.until_all_see_all()
            yield installation


def singleton(name, server, ca):
    pods = {"metadata": {}, "spec": {"containers": [{"name": "jobs", "image": "jobs:1", "command": ["jobs"]}]}}
    plain = {"metadata": {"name": name, "namespace": "team"}, "spec": {"replicas": 1, "template": pods}}
    return merge(plain, wrapper_patch(plain, AdoptedProgram("jobs"), AgentsInfo(server, "raftq:1", ca=ca)))


async def test_new_installation_serves_tls_that_never_expires_and_keeps_the_key_to_itself(tmp_path):
    async with installed(tmp_path, None, "--log-level", "debug") as installation:
        agents, ca = installation.cluster.agents, installation.secret("ca.crt")
        urls = [f"https://localhost:{each.http_port}" for each in agents]
        async with Client(urls, token=installation.secret("token"), ca_pem=ca) as client:
            await client.put("key", 1)
        published = [
            await installation.get(agents[0], path, tls=True) for path in ("/v1/tls", "/v1/cluster", "/metrics")
        ]
        report, view, metrics = published
        assert (json.loads(report)["ca"], json.loads(report)["server_name"]) == (ca, "raftq.shop.svc")
        assert not any(each.get("certificates") for each in json.loads(view)["members"])
        assert "\nraftq_http_certificate_expiry_timestamp_seconds" not in metrics

        adopted = await installation.as_adopt_finds_it()
        assert (adopted.server, adopted.ca) == (SERVER, ca)

        deployments = [singleton("good", SERVER, ca), singleton("stale", SERVER, OTHER_CA)]
        [finding] = await installation.doctor(deployments, has_tls=True)
        assert (finding["state"], "adopt team/stale" in finding["advice"]) == ("error", True)
        deployments = [singleton("stale", SERVER, ConfigMapKey("raftq-ca").source)]
        [finding] = await installation.doctor(deployments, has_tls=True, kind=NamespacedApi)
        assert (finding["state"], "edit configmap raftq-ca" in finding["advice"]) == ("error", True)

        files = {"CERT": "raftq.tls.pem", "KEY": "raftq.tls.pem", "CA": "raftq.ca.crt"}
        in_pod = {f"RAFTQ_HTTP_TLS_{name}": str(agents[0].data / file) for name, file in files.items()}
        in_pod |= {"RAFTQ_TOKEN_FILE": str(agents[0].data / "raftq.token")}
        in_pod |= {"RAFTQ_SERVER": f"127.0.0.1:{agents[0].http_port}"}
        for command in (("report", "report.tar.gz"), ("snapshot", "save", "backup")):
            ended = await run_command(*command, folder=tmp_path, **in_pod)
            assert ended.code == 0, ended.errors
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        published += [archive.extractfile(each).read().decode() for each in archive if each.isfile()]
    published += [each.read_text(errors="replace") for each in (tmp_path / "backup", *(one.log for one in agents))]
    assert not any(line in text for line in installation.secret("ca.key").splitlines()[1:-1] for text in published)


@HISTORY.mark
async def test_cluster_rolls_from_the_release_and_back_and_keeps_its_ca(tmp_path):
    """The release runs without TLS here, so the agents accept plain tokens, as the manual advises for turning it on."""
    async with installed(tmp_path, RELEASE, "--auth-reads", "on", "--http-tls-only", "off") as installation:
        await installation.roll(None)
        ca = installation.secret("ca.crt")
        await installation.roll(RELEASE)

        deployments = [singleton("plain", "http://raftq.shop:7480", None), singleton("secure", SERVER, ca)]
        [finding] = await installation.doctor(deployments, has_tls=False)
        assert (finding["state"], "edit deployment secure" in finding["advice"]) == ("error", True)

        del installation.kube.secrets["raftq-auth"]["data"]["ca.crt"]
        del installation.kube.secrets["raftq-auth"]["data"]["ca.key"]
        await installation.roll(None)
        assert installation.secret("ca.crt") == ca
        for agent in installation.cluster.agents:
            await installation.get(agent, "/v1/status", tls=True)
