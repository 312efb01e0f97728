"""A mock API server and OpenID Connect issuer on loopback, which record how a client logs in."""

import json
import ssl
from base64 import b64encode, urlsafe_b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.support.kube.cluster_authority import ClusterAuthority


def id_token(subject: str, expires_at: float = 4070908800) -> str:
    claims = urlsafe_b64encode(json.dumps({"sub": subject, "exp": expires_at}).encode()).decode().rstrip("=")
    return f"e30.{claims}.c2ln"


EXPIRED, FRESH = id_token("expired", 1), id_token("fresh")


class LoginServer:
    """One HTTPS server. Paths below `/issuer` belong to the issuer, and all others to the Kubernetes API."""

    def __init__(self, folder: Path) -> None:
        self.url = ""
        self.authority = ClusterAuthority(key_identifiers=True)  # the package `kubernetes` demands them
        self.authority_data = b64encode(self.authority.pem).decode()
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.authority.issue(self.tls, folder)
        self.requests: list[dict[str, Any]] = []
        self.token_endpoint = ""
        """Overrides the endpoint in the discovery document."""

    def oidc_user(self, **changes: str | None) -> dict[str, Any]:
        """Return a user with an expired token. `changes` use underscores for hyphens, and `None` removes a field.

        The refresh token selects how the issuer responds.
        """
        config = {
            "idp-issuer-url": f"{self.url}/issuer",
            "idp-certificate-authority-data": self.authority_data,
            "client-id": "cli ent",
            "client-secret": "geheim/+",
            "id-token": EXPIRED,
            "refresh-token": "geheim-rotated",
        } | {name.replace("_", "-"): value for name, value in changes.items()}
        return {"auth-provider": {"name": "oidc", "config": {k: v for k, v in config.items() if v is not None}}}

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        form = dict(await request.post())
        certificate = request.get_extra_info("peercert") or {}
        headers = [(name.lower(), value) for name, value in request.headers.items()]
        login = sorted(each for each in headers if each[0].startswith(("authorization", "impersonate-")))
        self.requests.append({"path": request.path, "login": login, "form": form, "client": certificate.get("subject")})
        if request.path == "/issuer/.well-known/openid-configuration":
            return web.json_response({"token_endpoint": self.token_endpoint or f"{self.url}/issuer/token"})
        if request.path == "/issuer/token":
            return self._refresh(str(form["refresh_token"]), has_client_in_form="client_id" in form)
        return web.json_response({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": []})

    def _refresh(self, token: str, *, has_client_in_form: bool) -> web.Response:
        issued = {"access_token": "unused", "token_type": "Bearer", "id_token": FRESH}
        match token.removeprefix("geheim-"):
            case "rotated":
                return web.json_response(issued | {"refresh_token": "geheim-next"})
            case "kept":
                return web.json_response(issued)
            case "form-only" if has_client_in_form:
                return web.json_response(issued)
            case "without-id-token":
                return web.json_response({"access_token": "unused"})
            case "redirected":
                return web.Response(status=307, headers={"Location": f"{self.url}/elsewhere"})
            case "not-json":
                return web.Response(text="<html>")
            case _:
                return web.json_response({"error": "invalid_grant", "error_description": token}, status=400)


@asynccontextmanager
async def login_server(folder: Path) -> AsyncIterator[LoginServer]:
    server = LoginServer(folder)
    running = RawTestServer(server.handle, host="127.0.0.1")
    await running.start_server(ssl=server.tls)
    server.url = f"https://127.0.0.1:{running.port}"
    try:
        yield server
    finally:
        await running.close()
