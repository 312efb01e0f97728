"""CAs like those that users bring: with an RSA key, with an issuer, or with a limited validity."""

from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256

from raftq_k8s.util.certificates import CertificateAuthority


def make_ca(
    name: str, issuer: CertificateAuthority | None = None, *, rsa_bits: int = 0, years: tuple[int, int] = (2020, 2120)
) -> CertificateAuthority:
    key = rsa.generate_private_key(65537, rsa_bits) if rsa_bits else ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    signer, signing_key = (issuer.certificate.subject, issuer.key) if issuer else (subject, key)
    start, end = (datetime(year, 1, 1, tzinfo=UTC) for year in years)
    certificate = (
        x509.CertificateBuilder(signer, subject, key.public_key(), x509.random_serial_number(), start, end)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.KeyUsage(*[False] * 5, True, True, False, False), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), critical=False)
        .sign(signing_key, SHA256())
    )
    return CertificateAuthority(certificate, key)


def in_secret(authority: CertificateAuthority, *others: CertificateAuthority) -> dict[str, str]:
    """Return the values of the Secret with which the agents sign as `authority`, and also trust `others`."""
    bundle = b"".join(each.certificate_pem for each in (*others, authority))
    return {"ca.crt": bundle.decode(), "ca.key": authority.key_pem.decode()}
