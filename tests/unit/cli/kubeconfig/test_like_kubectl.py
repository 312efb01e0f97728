"""With the same kubeconfig and options, raftq and the real kubectl send the same requests, or both send none.

This comparison is the reason for raftq's own kubeconfig reader (see docs/design/decisions.md). It runs kubectl 1.34,
raftq and the `kubernetes` package (version 37.0.3) against a mock API server and OpenID Connect issuer. The kubeconfigs
were chosen to include hard cases. raftq sends the same requests as kubectl and saves the same tokens in all 31 cases.
Of the 24 cases that need no command-line option, the package differs in 10:

- Two files name a current context. kubectl uses the cluster of the first file, and the package the other one.
- The user has `as`. kubectl impersonates that user, and the package acts with the user's full permissions.
- The credential plugin fails. kubectl sends no request, and the package sends it anonymously.
- The issuer's certificate is untrusted. kubectl refuses to connect, and the package requests the discovery document.
- A file is empty, or a token file ends with a line break (2 cases). kubectl logs in, and the package fails.
- An OpenID Connect user has no `id-token`, or no `client-secret` (2 cases). kubectl refreshes the token, and the
  package fails.
- An ID token has four minutes left, or the user also has a `token` (2 cases). kubectl sends the existing token, and the
  package refreshes the ID token.

The package is tested only with `--long`. To repeat the comparison, run `make tools` and
`.venv/bin/pytest --long tests/unit/cli/kubeconfig/test_like_kubectl.py`.
"""

import asyncio
import json
import os
import shutil
import ssl
import time
from base64 import b64encode
from contextlib import suppress
from typing import Any, NamedTuple

import pytest
import yaml

from raftq_k8s.cli.certs import issue_certificate, load_or_create_authority
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.resources import PODS
from tests.support import processes
from tests.support.kube.login_servers import FRESH, id_token, login_server
from tests.support.prerequisites import KUBECTL

pytestmark = KUBECTL.mark

VERSION = "client.authentication.k8s.io/v1"
PLUGIN = f"""#!/bin/sh
case "$KUBERNETES_EXEC_INFO" in *'"server"'*) KNOWS=-knows-the-cluster ;; esac
echo '{{"apiVersion": "{VERSION}", "kind": "ExecCredential", "status": {{"token": "plugin'$1$WORD$KNOWS'"}}}}'
"""
VALID = id_token("viewer")


class Case(NamedTuple):
    files: dict[str, Any]
    """The kubeconfig files by path, in the order of KUBECONFIG. `None` stands for a missing file."""
    token: str | None
    """The bearer token that reaches the API server: empty if there is none, and `None` if no request arrives."""
    options: ClusterOptions = ClusterOptions()


def cases(server):
    def config(user, name="staging", viewer=None, cluster=None, current=True):
        known = {"server": f"{server.url}/{name}", "certificate-authority-data": server.authority_data}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            **({"current-context": name} if current else {}),
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, "namespace": "shop"}}],
            "clusters": [{"name": name, "cluster": {k: v for k, v in (known | (cluster or {})).items() if v}}],
            "users": [{"name": name, "user": user}, *([{"name": "viewer", "user": viewer}] if viewer else [])],
        }

    def one(user, token, options=None, **more):
        return Case({"config": config(user, **more)}, token, ClusterOptions(**options or {}))

    def plugin(**more):
        return {"exec": {"apiVersion": VERSION, "command": "./sub/plugin", "interactiveMode": "Never", **more}}

    mine, theirs, oidc = {"token": "mine"}, {"token": "theirs"}, server.oidc_user
    both = {"config": config(mine), "second": config(theirs, "production")}
    no_authority, viewer = {"certificate-authority-data": None}, {"user": "viewer"}
    key_pair = {"client-certificate": "me/tls.crt", "client-key": "me/tls.key"}
    soon = id_token("soon", int(time.time()) + 240)
    return {
        "token": one(mine, "mine"),
        "token file with a line break": one({"tokenFile": "sub/token"}, "of-file"),
        "password": one({"username": "me", "password": "p"}, "Basic " + b64encode(b"me:p").decode()),
        "impersonation": one(mine | {"as": "jane", "as-groups": ["a", "b"], "as-user-extra": {"c/d": ["e"]}}, "mine"),
        "two current contexts": Case(both, "mine"),
        "same names in two files": Case({"config": config(mine), "second": config(theirs)}, "mine"),
        "empty file": Case({"empty": "", "config": config(mine)}, "mine"),
        "missing file": Case({"missing": None, "config": config(mine)}, "mine"),
        "relative key in a second file": Case(
            {"config": config(theirs, "production", current=False), "sub/config": config(key_pair)}, ""
        ),
        "untrusted API server": one(mine, None, cluster=no_authority),
        "unverified API server": one(mine, "mine", cluster=no_authority | {"insecure-skip-tls-verify": True}),
        "wrong server name": one(mine, None, cluster={"tls-server-name": "other"}),
        "plugin": one(plugin(args=["-a"], env=[{"name": "WORD", "value": "-b"}]), "plugin-a-b"),
        "plugin with cluster info": one(plugin(provideClusterInfo=True), "plugin-knows-the-cluster"),
        "failing plugin": one(plugin(command="false"), None),
        "token beside a plugin": one(mine | plugin(), "mine"),
        "oidc": one(oidc(id_token=VALID), VALID),
        "oidc with four minutes left": one(oidc(id_token=soon), soon),
        "oidc refresh": one(oidc(), FRESH),
        "oidc refresh without an ID token": one(oidc(id_token=None, refresh_token="geheim-kept"), FRESH),
        "oidc refresh of a public client": one(oidc(client_secret=None, refresh_token="geheim-form-only"), FRESH),
        "oidc refresh is refused": one(oidc(refresh_token="geheim-revoked"), None),
        "oidc issuer is untrusted": one(oidc(idp_certificate_authority_data=None), None),
        "token beside oidc": one(mine | oidc(), "mine"),
        "--context": Case(both, "theirs", ClusterOptions(context="production")),
        "--cluster and --namespace": Case(both, "mine", ClusterOptions(cluster="production", namespace="other")),
        "--as": one(mine | {"as": "jane"}, "mine", {"impersonate": "joe"}),
        "--user": one(mine, "theirs", viewer, viewer=theirs),
        "--user is unknown": one(mine, None, viewer),
        "--user with oidc": one(mine, VALID, viewer, viewer=oidc(id_token=VALID)),
        "--user with an oidc refresh": one(oidc(id_token=VALID), FRESH, viewer, viewer=oidc()),
    }


class _Unstarted:
    url = authority_data = ""

    def oidc_user(self, **changes):
        return {}


NAMES = list(cases(_Unstarted()))
PACKAGE_DIFFERS = {
    "token file with a line break",
    "impersonation",
    "two current contexts",
    "empty file",
    "failing plugin",
    "oidc with four minutes left",
    "oidc refresh without an ID token",
    "oidc refresh of a public client",
    "oidc issuer is untrusted",
    "token beside oidc",
}


async def kubectl(options):
    flags = {"context": options.context, "cluster": options.cluster, "user": options.user, "as": options.impersonate}
    given = [f"--{name}={value}" for name, value in flags.items() if value]
    path = f"/api/v1/namespaces/{options.namespace or 'shop'}/pods"
    process = await processes.create_subprocess_exec(
        "kubectl", *given, "get", "--raw", path, stdin=asyncio.subprocess.DEVNULL
    )
    await process.wait()


async def raftq(options):
    with suppress(KubeError):
        async with RemoteClient(options) as client:
            await client.list(PODS)


async def package(options):
    from kubernetes import client, config

    def list_pods():
        with suppress(Exception), config.new_client_from_config(os.environ["KUBECONFIG"]) as api:
            client.CoreV1Api(api).list_namespaced_pod("shop")

    await asyncio.to_thread(list_pods)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """Return a folder with the files to which the kubeconfigs refer."""
    folder = tmp_path_factory.mktemp("files")
    issue_certificate(load_or_create_authority(folder), folder / "me", ["me"], 1)
    (folder / "token").write_text("of-file\n")
    (folder / "plugin").write_text(PLUGIN)
    (folder / "plugin").chmod(0o700)
    return folder


@pytest.fixture
async def observe(tmp_path, files, monkeypatch, name):
    """Return a function that runs a client in the case `name`. It returns the requests and the users as saved."""

    async def run(client):
        paths = {tmp_path / path: contents for path, contents in case.files.items()}
        for path, contents in paths.items():
            if contents is not None:
                path.write_text(contents and json.dumps(contents))
        monkeypatch.setenv("KUBECONFIG", os.pathsep.join(map(str, paths)))
        server.requests = []
        await client(case.options)
        saved = [yaml.safe_load(path.read_text())["users"] for path, contents in paths.items() if contents]
        return server.requests, saved

    shutil.copytree(files, tmp_path / "sub")
    monkeypatch.setenv("HOME", str(tmp_path))
    for variable in "KUBERNETES_SERVICE_HOST", "HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy":
        monkeypatch.delenv(variable, raising=False)
    async with login_server(tmp_path) as server:
        server.tls.verify_mode = ssl.CERT_OPTIONAL
        server.tls.load_verify_locations(files / "me" / "ca.crt")
        run.case = case = cases(server)[name]
        yield run


@pytest.mark.parametrize("name", NAMES)
async def test_raftq_logs_in_as_kubectl_does(observe):
    requests, saved = await observe(kubectl)
    logins = [dict(each["login"]) for each in requests if each["path"].endswith("/pods")]
    tokens = [login.get("authorization", "").removeprefix("Bearer ") for login in logins]
    assert tokens == ([] if observe.case.token is None else [observe.case.token]), "the case does not test its subject"
    assert await observe(raftq) == (requests, saved)


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name in NAMES if not name.startswith("--")])  # it lacks most options
async def test_package_differs_from_kubectl_in_the_known_cases(observe, name):
    def summary(requests):
        """Ignore how the client talks to the issuer, and whether it retries."""
        return {json.dumps(each if each["path"].endswith("/pods") else each["path"]) for each in requests}

    expected, found = [summary((await observe(client))[0]) for client in (kubectl, package)]
    assert (found != expected) == (name in PACKAGE_DIFFERS), (found, expected)
