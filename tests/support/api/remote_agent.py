"""An HTTP API with TLS on loopback, to which every client appears to come from another pod."""

import base64
import json
from contextlib import asynccontextmanager
from unittest import mock

from raftq_k8s.api import plain_http
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from tests.support.agents.http_tls import HttpCertificate
from tests.support.api.fake_raftq import FakeRaftq

TOKEN = "the-api-token"
OTHER_POD = "10.0.0.7"
_CLAIMS = base64.urlsafe_b64encode(json.dumps({"kubernetes.io": {"namespace": "shop"}}).encode()).decode()
ACCOUNT_TOKEN = f"header.{_CLAIMS.rstrip('=')}.signature"


class RemoteAgent:
    def __init__(self, api, certificate):
        self.api = api
        self.certificate = certificate
        self.address = f"localhost:{api.port}"
        self.url = f"http://{self.address}"
        self.client_address = OTHER_POD
        """The address from which connections appear to come. `None` stands for the agent's own pod."""
        self.plain_headers = []
        """The path and the `Authorization` header of each plain request."""
        api.on_response.append(self._record)

    def _record(self, request, _response):
        if not request.secure:
            self.plain_headers.append((request.path, request.headers.get("Authorization", "")))

    @property
    def has_seen_plain_token(self):
        return any(TOKEN in header for _, header in self.plain_headers)


@asynccontextmanager
async def remote_agent(folder, *, only=None, has_tls=True, tokens=TOKEN):
    certificate = HttpCertificate(folder / "tls")
    (folder / "token").write_text(tokens)
    parts = AgentParts(http_tls=certificate.load(only=only) if has_tls else None)
    auth = Authorizer("127.0.0.1", folder / "token", read_token_file=folder / "read-token")
    api = HttpApi(FakeRaftq(), "127.0.0.1", 0, parts=parts, auth=auth)
    await api.start()
    agent = RemoteAgent(api, certificate)
    try:
        with mock.patch.object(plain_http, "client_address", side_effect=lambda *_: agent.client_address):
            yield agent
    finally:
        await api.close()
