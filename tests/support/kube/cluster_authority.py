"""Certificate authorities of Kubernetes clusters, with as few extensions as different distributions give them."""

import datetime
import ipaddress
import ssl
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

_DAY = datetime.timedelta(days=1)
_SIGNING = x509.KeyUsage(
    digital_signature=True,
    key_encipherment=True,
    key_cert_sign=True,
    content_commitment=False,
    data_encipherment=False,
    key_agreement=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)


class ClusterAuthority:
    """By default, neither the authority nor the certificates that it issues have key identifiers."""

    def __init__(self, *, key_usage: bool = True, key_identifiers: bool = False, parent: Self | None = None) -> None:
        self._has_identifiers = key_identifiers
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"kubernetes-{id(self)}")])
        builder = _certificate(self._name, self._key).add_extension(x509.BasicConstraints(True, None), critical=True)
        if key_usage:
            builder = builder.add_extension(_SIGNING, critical=True)
        if key_identifiers:
            builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()), False)
        self._certificate = (parent or self)._sign(builder)

    @property
    def pem(self) -> bytes:
        """Content of `ca.crt`."""
        return self._certificate.public_bytes(serialization.Encoding.PEM)

    def replace(self, file: Path) -> None:
        """Write `ca.crt` as the kubelet does."""
        new = file.with_suffix(".new")
        new.write_bytes(self.pem)
        new.replace(file)

    def issue(
        self, context: ssl.SSLContext, folder: Path, *, address: str = "127.0.0.1", expired: bool = False
    ) -> None:
        """Let new connections of an API server show a certificate of this authority."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "kube-apiserver")])
        names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))])
        builder = _certificate(name, key, expired=expired).add_extension(names, critical=False)
        private = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        file = folder / "server.pem"
        file.write_bytes(private + self._sign(builder).public_bytes(serialization.Encoding.PEM))
        context.load_cert_chain(file)

    def _sign(self, builder: x509.CertificateBuilder) -> x509.Certificate:
        if self._has_identifiers:
            identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
            builder = builder.add_extension(identifier, critical=False)
        return builder.issuer_name(self._name).sign(self._key, hashes.SHA256())


def _certificate(name: x509.Name, key: ec.EllipticCurvePrivateKey, *, expired: bool = False) -> x509.CertificateBuilder:
    now = datetime.datetime.now(datetime.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - 3 * _DAY)
        .not_valid_after(now - _DAY if expired else now + _DAY)
    )
