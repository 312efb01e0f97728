"""Loads and tests TLS certificates, for the connections between members and for the HTTP API."""

import contextlib
import ssl
from pathlib import Path

from raftq_k8s.reloading_file import UnusableFile

_MAX_HANDSHAKE_ROUNDS = 4
"""Number of round trips that an in-memory TLS handshake performs. A successful handshake needs fewer."""


def load_certificate(context: ssl.SSLContext, certificate: Path, key: Path) -> None:
    """Load a certificate and its private key into `context`. Raise `OSError` or `UnusableFile`."""
    for path in (certificate, key):
        path.open("rb").close()  # fail here, because errors from `ssl` omit the path of a missing file
    try:
        context.load_cert_chain(certificate, key, password="")
    except ssl.SSLError as error:
        raise UnusableFile(
            f"cannot load the certificate {certificate} with the private key {key} ({describe_tls_error(error)}); "
            "both must be PEM files, and the key must be unencrypted and match the certificate"
        ) from None


def handshake_in_memory(
    server_context: ssl.SSLContext, client_context: ssl.SSLContext, server_name: str | None = None
) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    """Test two contexts with a TLS handshake, and return the server's and the client's side of the connection.

    Raise `ssl.SSLError` if the handshake fails.
    """
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    client = client_context.wrap_bio(to_client, to_server, server_hostname=server_name)
    for _ in range(_MAX_HANDSHAKE_ROUNDS):
        for side in (client, server):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    return server, client


def describe_tls_error(error: ssl.SSLError) -> str:
    return str(
        getattr(error, "verify_message", None)
        or getattr(error, "reason", None)
        or error.strerror
        or "the connection was closed"
    )
