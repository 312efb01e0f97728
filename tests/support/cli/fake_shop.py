"""A Kubernetes API over HTTP with one Deployment that runs (`deployment_world.py`), and agents beside it."""

import json

import aiohttp
import msgspec
from aiohttp import web

from raftq_k8s.client.http import SERVICE_ACCOUNT_HEADER
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.verbs import KubeRequest
from tests.support.cli.deployment_world import FOLDER, SLICES, DeploymentWorld
from tests.support.cli.fake_pods_api import NAMESPACE, FakePodsApi, identity
from tests.support.cli.listed_deployments import service

AGENTS = {"app.kubernetes.io/name": "raftq", "app.kubernetes.io/instance": "raftq"}
_GROUPS = {
    "horizontalpodautoscalers": "/apis/autoscaling/v2",
    "ingresses": "/apis/networking.k8s.io/v1",
    "networkpolicies": "/apis/networking.k8s.io/v1",
    "persistentvolumeclaims": "/api/v1",
    "poddisruptionbudgets": "/apis/policy/v1",
    "resourcequotas": "/api/v1",
}


class FakeShop(FakePodsApi):
    """Time passes with the requests."""

    def __init__(self, deployment, node_url):
        """`node_url`: of an agent whose status is that of the agents here."""
        self._node_url = node_url
        self.world = DeploymentWorld(deployment)
        self.beside = {kind: [] for kind in _GROUPS}
        self.agents = [service("raftq", AGENTS, AGENTS)]
        """Services of their releases, or `None` if the account may not list them."""
        self.agents[0]["metadata"] |= identity("raftq")
        self.agents[0]["spec"]["ports"] = [{"name": "http", "port": 7480}]
        self.ca = None
        """CA certificate of the agents after `harden`."""
        self.config_maps = {}
        super().__init__(None)
        self.http_port = self.port
        for pod in self.pods:
            pod["spec"]["containers"][0]["image"] = "localhost/raftq:0.2.0"

    def harden(self, ca):
        """Make the agents require TLS and a token, and leave the account only the chart's Role for the CLI."""
        self.ca, self.secret, self.allowed = ca, None, {("get", "proxy")}
        self.account_namespaces.add("shop")
        for pod in self.pods:
            pod["spec"]["containers"][0]["env"] = [{"name": "RAFTQ_HTTP_TLS_CERT", "value": "tls.crt"}]

    def _more_routes(self):
        yield web.get("/v1/tls", self._read_tls)
        yield web.get(NAMESPACE + "/pods/https:{pod}:7480/proxy/v1/{resource}", self._read_with_tls)
        yield web.get(NAMESPACE + "/configmaps/{name}", self._read_config_map)
        yield web.get("/v1/status", self._read_status)
        yield web.get("/v1/elections", self._list_elections)
        yield web.get("/api/v1/services", self._list_agents)
        yield web.get("/api/v1/nodes", self._refuse)
        yield web.get(NAMESPACE + "/pods/{pod}/log", self._read_log)
        yield web.get(f"{FOLDER}/deployments/job", self._miss)
        yield web.get(f"{FOLDER}/deployments/jobs", self._ask_world)
        yield web.put(f"{FOLDER}/deployments/jobs", self._ask_world)
        yield web.get(f"{FOLDER}/replicasets", self._ask_world)
        yield web.delete(FOLDER + "/replicasets/{name}", self._ask_world)
        yield web.post(NAMESPACE + "/pods", self._ask_world)
        yield web.get(NAMESPACE + "/events", self._ask_world)
        yield web.get(NAMESPACE + "/services", self._list_services)
        yield web.patch(NAMESPACE + "/services/{name}", self._ask_world)
        yield web.get(SLICES, self._ask_world)
        for kind, group in _GROUPS.items():
            yield web.get(f"{group}/namespaces/shop/{kind}", self._list_beside)

    async def _list(self, request):
        if "app=jobs" in request.query.get("labelSelector", "app=jobs"):
            return await self._ask_world(request)
        return await super()._list(request)

    async def _ask_world(self, request):
        self.world.step()
        sent = KubeRequest(request.method, request.path, request.query, await request.read())
        try:
            answer = await self.world.call(sent, json.loads)
        except KubeError as error:
            return web.json_response({"message": str(error)}, status=error.status)
        return web.json_response(answer)

    async def _review(self, request):
        asked = (await request.json())["spec"]["resourceAttributes"]
        if asked["subresource"]:
            return await super()._review(request)
        sent = KubeRequest("POST", request.path, body=await request.read())
        return web.json_response(await self.world.call(sent, json.loads), status=201)

    async def _read_tls(self, request):
        return web.json_response({"enabled": True, "only": True, "server_name": "raftq.shop.svc", "ca": self.ca})

    async def _read_with_tls(self, request):
        token = request.headers.get(SERVICE_ACCOUNT_HEADER)
        if (request.match_info["resource"], token) == ("elections", "of.shop.default"):
            return await self._list_elections(request)
        problem = {
            "type": "urn:raftq:problem:token-missing",
            "title": "Unauthorized",
            "status": 401,
            "detail": "no token",
        }
        return web.json_response(problem, status=401, content_type="application/problem+json")

    async def _read_config_map(self, request):
        if (data := self.config_maps.get(request.match_info["name"])) is None:
            return await self._miss(request)
        return web.json_response({"metadata": identity(request.match_info["name"]), "data": data})

    async def _list_services(self, request):
        if "labelSelector" in request.query:  # asks for the agents' Services
            return await (self._refuse if self.agents is None else self._list_agents)(request)
        return web.json_response({"items": self.world.services or None})

    async def _list_beside(self, request):
        return web.json_response({"items": self.beside[request.path.rpartition("/")[2]] or None})

    async def _list_agents(self, request):
        return web.json_response({"items": self.agents})

    async def _miss(self, request):
        return web.json_response({"message": "not found"}, status=404)

    async def _refuse(self, request):
        return web.json_response({"message": "nodes is forbidden"}, status=403)

    async def _read_status(self, request):
        async with aiohttp.ClientSession() as session, session.get(f"{self._node_url}/v1/status") as response:
            return web.json_response(await response.json())

    async def _list_elections(self, request):
        self.world.step()
        found = await self.world.elections()
        return web.json_response(found, dumps=lambda each: json.dumps(msgspec.to_builtins(each)))

    async def _read_log(self, request):
        if "previous" in request.query:
            return web.json_response({"message": "previous terminated container not found"}, status=400)
        return web.Response(text="no agent\nanswers\n")
