"""The Secrets that common issuers write, and those that no part of raftq may accept."""

import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from raftq_k8s.transport.authentication import TlsFiles

NAME = "localhost"
"""The name of the server, which also serves as the name of a member."""
_CHART_NAME = "raftq.here.svc"


class Issued:
    """A certificate and its key. By default, it is a CA unless it has `names`. Without `issuer`, it signs itself.

    `may_sign` is the key usage `keyCertSign`. With `None`, the certificate has no extension `keyUsage`.
    """

    def __init__(self, subject, issuer=None, *, names=(), days=365, may_sign=True, key=None, is_ca=None):
        self.key = key or ec.generate_private_key(ec.SECP256R1())
        self.subject = x509.Name.from_rfc4514_string(f"CN={subject}")
        issuer, now = issuer or self, datetime.now(UTC)
        builder = (
            x509.CertificateBuilder(issuer.subject, self.subject, self.key.public_key(), x509.random_serial_number())
            .not_valid_before(now - timedelta(days=30))
            .not_valid_after(now + timedelta(days=days))
            .add_extension(x509.BasicConstraints(not names if is_ca is None else is_ca, None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self.key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), critical=False)
        )
        if names:
            typed = [x509.DNSName(each) if isinstance(each, str) else each for each in names]
            builder = builder.add_extension(x509.SubjectAlternativeName(typed), critical=False)
        if may_sign is not None:
            usage = x509.KeyUsage(True, False, False, False, False, may_sign, False, False, False)
            builder = builder.add_extension(usage, critical=True)
        certificate = builder.sign(issuer.key, SHA256())
        self.pem = certificate.public_bytes(Encoding.PEM)
        self.expires_at = certificate.not_valid_after_utc.timestamp()


def leaf(issuer, names=(NAME, _CHART_NAME), days=90) -> Issued:
    return Issued("raftq", issuer, names=names, days=days, may_sign=False)


def write_secret(folder: Path, presented: list[Issued], trusted: list[Issued]) -> TlsFiles:
    folder.mkdir(exist_ok=True)
    files = TlsFiles(folder / "tls.crt", folder / "tls.key", folder / "ca.crt")
    files.certificate.write_bytes(b"".join(each.pem for each in presented))
    files.key.write_bytes(presented[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    files.ca.write_bytes(b"".join(each.pem for each in trusted))
    return files


ROOT = Issued("root")
_INTERMEDIATE = Issued("intermediate", ROOT)
_SIBLING = Issued("sibling", ROOT)
_EXPIRED = Issued("expired", ROOT, days=-1)
_FOREIGN = Issued("root")
_PLAIN = Issued("plain", may_sign=None)
_NOT_SIGNING = Issued("not signing", may_sign=False)
_NO_CA = Issued("server", ROOT, names=["elsewhere"], may_sign=None)
_SELF_SIGNED = leaf(None)

ACCEPTED = {
    "root": ([leaf(ROOT)], [ROOT]),
    "intermediate in tls.crt": ([leaf(_INTERMEDIATE), _INTERMEDIATE], [ROOT]),
    "intermediate in ca.crt": ([leaf(_INTERMEDIATE)], [_INTERMEDIATE]),
    "intermediate in both": ([leaf(_INTERMEDIATE), _INTERMEDIATE], [_INTERMEDIATE]),
    "CA without keyUsage": ([leaf(_PLAIN)], [_PLAIN]),
    "self-signed": ([_SELF_SIGNED], [_SELF_SIGNED]),
}
"""The content of `tls.crt` and of `ca.crt`."""
REFUSED = {
    "foreign CA of the same name": ([leaf(_FOREIGN), _FOREIGN], [ROOT]),
    "sibling intermediate": ([leaf(_SIBLING), _SIBLING, ROOT], [_INTERMEDIATE]),
    "parent of the trusted CA": ([leaf(ROOT), ROOT], [_INTERMEDIATE]),
    "wrong name": ([leaf(_INTERMEDIATE, ["elsewhere"])], [_INTERMEDIATE]),
    "expired": ([leaf(_INTERMEDIATE, days=-1)], [_INTERMEDIATE]),
    "expired intermediate in tls.crt": ([leaf(_EXPIRED), _EXPIRED], [ROOT]),
    "expired intermediate in ca.crt": ([leaf(_EXPIRED)], [_EXPIRED]),
    "CA whose keyUsage forbids signing": ([leaf(_NOT_SIGNING)], [_NOT_SIGNING]),
    "signed by a server": ([leaf(_NO_CA), _NO_CA], [ROOT]),
    "signed by a trusted server": ([leaf(_NO_CA)], [_NO_CA]),
    "renewed self-signed": ([leaf(None)], [_SELF_SIGNED]),
}
SHAPES = ACCEPTED | REFUSED


def presenting(files: TlsFiles, protocol=ssl.PROTOCOL_TLS_SERVER) -> ssl.SSLContext:
    """Return a context that presents the certificate and verifies nothing, so that only the other side can refuse."""
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(files.certificate, files.key)
    return context


@contextmanager
def serving(files: TlsFiles) -> Iterator[int]:
    """Answer every request on loopback as the leader answers `GET /leader`, with TLS. Yield the port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(200)
            self.send_header("Content-Length", "15")
            self.end_headers()
            self.wfile.write(b'{"is_me": true}')

        def do_POST(self) -> None:
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = presenting(files).wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.002,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
