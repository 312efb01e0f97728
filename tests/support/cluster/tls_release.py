"""A release of the chart whose HTTP API is reached with TLS, and the certificate that it needs."""

import base64
import http.client
import json
import socket
import ssl
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from tests.support.cluster.cluster_access import CHART, Access, Answer, Place, kubectl, run
from tests.support.cluster.raftq_release import NAME, Release
from tests.support.waiting import Unanswered

CERTIFICATE_SECRET = f"{NAME}-http-tls"
HARDENED = ("--values", str(CHART / "values-hardened.yaml"), "--set", f"tls.secretName={CERTIFICATE_SECRET}")
"""Options of helm for the hardened values as they are shipped, plus the source of the certificate."""


def issue_certificate(pki: Path, namespace: str) -> None:
    """Create or renew the certificate in the folder `pki`, and store it in the Secret of a release."""
    run(sys.executable, "-m", "raftq_k8s.cli.main", "certs", pki, "--http-api", NAME, "--namespace", namespace)
    files = {file.name: file.read_text() for file in (pki / "http-api").iterdir()}
    data = {name: base64.b64encode(text.encode()).decode() for name, text in files.items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": CERTIFICATE_SECRET}, "data": data}
    kubectl("--namespace", namespace, "apply", "--filename", "-", feed=json.dumps(secret))


@contextmanager
def removing_cluster_role(namespace: str) -> Iterator[None]:
    """Delete the cluster-wide objects of a hardened release at the end, because they would outlive its namespace."""
    try:
        yield
    finally:
        kubectl("delete", "clusterrolebinding,clusterrole", f"{namespace}.{NAME}-token-review", "--ignore-not-found")


class TlsAccess(Access):
    """Reaches pods and Services with TLS, and verifies the name of the Service with the CA certificate `ca`."""

    def __init__(self, plain: Access, ca: Path) -> None:
        super().__init__(plain.proxy_port)
        self._context = ssl.create_default_context(cafile=ca)

    def ask(
        self,
        place: Place,
        method: str,
        path: str,
        value: Any = None,
        timeout_s: float = 2.0,
        token: str = "",
        conditions: Mapping[str, str] | None = None,
    ) -> Answer:
        payload = None if value is None else json.dumps(value).encode()
        headers = {"Content-Type": "application/json", **(conditions or {})}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        with (
            self._connect(place, timeout_s) as connected,
            closing(http.client.HTTPConnection(place.address, place.port)) as connection,
        ):
            connection.sock = connected
            connection.request(method, path, payload, headers)
            response = connection.getresponse()
            return Answer(response.status, response.read())

    def certificate(self, place: Place) -> bytes | None:
        """Return the certificate that a pod presents, in DER format. Raises `Unanswered`."""
        with self._connect(place, 2.0) as connected:
            return connected.getpeercert(binary_form=True)

    @contextmanager
    def _connect(self, place: Place, timeout_s: float) -> Iterator[ssl.SSLSocket]:
        try:
            with (
                socket.create_connection((place.address, place.port), timeout_s) as plain,
                self._context.wrap_socket(plain, server_hostname=f"{NAME}.{place.namespace}.svc") as connected,
            ):
                yield connected
        except (OSError, http.client.HTTPException) as error:
            raise Unanswered(f"TLS to {place.name}: {error!r}") from None


class HardenedRelease(Release):
    """A release whose reads need the API token."""

    access: TlsAccess

    def json(self, place: Place, path: str, timeout_s: float = 2.0) -> Any:
        answer = self.access.ask(place, "GET", path, timeout_s=timeout_s, token=self.token)
        if answer.status != 200:
            raise Unanswered(f"{place.name}{path}: {answer.status} {answer.body[:300]!r}")
        return answer.json()

    def generated(self, key: str) -> str:
        """Return a token that the agents have generated, such as `admin-token`."""
        return base64.b64decode(self.get("secret", f"{NAME}-auth")["data"][key]).decode().strip()
