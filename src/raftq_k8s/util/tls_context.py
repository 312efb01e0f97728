"""Creates every TLS context, so that all parts of raftq accept the same certificates.

The rules follow those of Go, and therefore of kubectl and Prometheus, where Python's defaults differ from them:

- Every trusted certificate is a trust anchor, even an intermediate CA. cert-manager writes the highest certificate of
  the issuer's chain to `ca.crt`, and with Vault or a company's CA, that is often not the root.
- The extensions that RFC 5280 prescribes may be missing, as they are in a CA from `openssl req -x509` and in the
  certificates of EKS and MicroK8s. Extensions that are present are enforced. `ssl.create_default_context` rejects
  such certificates (`VERIFY_X509_STRICT`).

Unlike Go, the contexts accept the common name of a certificate that has no DNS name in `subjectAltName`.

`raftq run` imports this module, so it may use only the standard library. The pod of `helm test` repeats these rules,
because the image can have another version than the chart.
"""

import re
import ssl
from functools import cache

_CERTIFICATE = re.compile(r"-----BEGIN (?:X509 )?CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END [A-Z0-9 ]+-----")


def extract_certificates(text: str) -> list[str]:
    """Return each complete PEM certificate in `text`, in the form that OpenSSL and Go require.

    Both reject indented lines, and two certificates that `cat` has joined in one line for lack of a final newline.
    """
    bodies = _CERTIFICATE.findall(text.encode("ascii", "ignore").decode())
    return ["\n".join((ssl.PEM_HEADER, *body.split(), ssl.PEM_FOOTER, "")) for body in bodies]


def create_tls_context(*, server_side: bool = False) -> ssl.SSLContext:
    """Create a context for TLS 1.2 or later, which trusts no CA until the caller loads one.

    A client context verifies the server's certificate and name. A server context asks for no client certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


@cache
def system_tls_context() -> ssl.SSLContext:
    """Return a client context that trusts the system's CAs. Do not modify it, because all callers share it."""
    context = create_tls_context()
    context.load_default_certs()
    return context
