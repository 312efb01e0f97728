"""Certificates for the HTTP API, and the settings with which agents use them."""

import ssl
from pathlib import Path

from cryptography.x509.oid import ExtendedKeyUsageOID

from raftq_k8s.api.tls import HttpTls
from raftq_k8s.cli.certs import issue_certificate, load_or_create_authority

SERVER_NAME = "localhost"
"""The name in the certificates. They do not name 127.0.0.1, just as real ones do not name a pod's address."""


class HttpCertificate:
    """A folder with `tls.crt`, `tls.key` and `ca.crt`, like the Secret of the chart. It has an authority of its own."""

    def __init__(self, folder: Path, names=(SERVER_NAME,), days=30):
        (folder / "authority").mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.certificate, self.key, self.ca = folder / "tls.crt", folder / "tls.key", folder / "ca.crt"
        self.renew(names, days)

    def renew(self, names=(SERVER_NAME,), days=30):
        """Replace the certificate and its key. The authority stays the same."""
        authority = load_or_create_authority(self.folder / "authority")
        issue_certificate(authority, self.folder, names, days, [ExtendedKeyUsageOID.SERVER_AUTH])

    def arguments(self, *, only: bool = False) -> tuple[str, ...]:
        """Return the options for `raftq agent` or `LocalCluster`.

        With `only`, `LocalCluster.all_ready` still works, but `leader` and `LocalAgent.status` use plain HTTP.
        """
        return (
            *("--http-tls-cert", str(self.certificate), "--http-tls-key", str(self.key)),
            *("--http-tls-ca", str(self.ca), "--http-tls-server-name", SERVER_NAME),
            *(("--http-tls-only", "on") if only else ()),
        )

    def load(self, **options):
        """Return the value for `AgentParts(http_tls=...)`, for an `HttpApi` in the test's own process."""
        options = {"own_host": "127.0.0.1", "server_name": SERVER_NAME} | options
        return HttpTls(self.certificate, self.key, self.ca, **options)

    def client_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.ca)
