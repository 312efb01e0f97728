"""TLS for the connections from `raftq run` to the agents. The wrapper imports this module only for an `https` URL."""

import socket
import ssl
from pathlib import Path

from raftq_k8s.util.text_input import read_text, trim
from raftq_k8s.util.tls_context import create_tls_context, extract_certificates
from raftq_k8s.wrapper.tls_failure import TlsFailed

MOUNTED_CA = Path("/var/run/secrets/raftq/ca.crt")
_SYSTEM_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
"""Where Linux distributions keep their CAs. The OpenSSL that is copied into an image knows only its own default."""
_SET_CA = (
    "run raftq adopt again, or set --ca-file or RAFTQ_CA_FILE to the ca.crt of the agents' Secret NAME-auth or of "
    "their own TLS Secret"
)
_WRONG_NAME = (62, 64)
"""OpenSSL's verification codes for a certificate that lacks the host name or the IP address."""
_WRONG_TIME = (9, 10)
"""OpenSSL's verification codes for a certificate that is not valid yet or has expired."""


class AgentTls:
    """Verifies the agents' certificates. The CA file is read for each connection, so it can be replaced at any time."""

    would_block = (ssl.SSLWantReadError, ssl.SSLWantWriteError)

    def __init__(self, ca_file: str | None) -> None:
        """Create the settings. Without `ca_file`, use `MOUNTED_CA` if it exists, and otherwise the system's CAs."""
        self._ca_file = Path(trim(ca_file)) if ca_file and trim(ca_file) else None
        self._context: ssl.SSLContext | None = None
        self._loaded: str | None = None
        """Content of the CA file from which `_context` was made, or `None` for the system's CAs."""

    def secure(self, connected: socket.socket, name: str) -> socket.socket:
        """Do the handshake within the socket's timeout, and return the socket to use from then on.

        Raise `TlsFailed` unless the server has a trusted certificate for `name`. May also raise `TimeoutError`.
        """
        context = self._current_context()
        try:
            return context.wrap_socket(connected, server_hostname=name.removesuffix("."))
        except ssl.SSLCertVerificationError as error:
            raise TlsFailed(self._describe_rejection(error, name)) from error
        except TimeoutError as error:
            raise TimeoutError("the TLS handshake timed out") from error
        except OSError as error:
            reason = (getattr(error, "reason", None) or error.strerror or str(error)).replace("_", " ").lower()
            raise TlsFailed(
                f"the TLS handshake failed ({reason}). If the agents do not serve TLS, set their chart value "
                "tls.enabled, or use http:// in --server"
            ) from error

    def _describe_rejection(self, error: ssl.SSLCertVerificationError, name: str) -> str:
        if error.verify_code in _WRONG_NAME:
            return (
                f"the server's certificate is not valid for {name}: use a name from the certificate in --server, or "
                "add this name to the certificate (chart value tls.extraDnsNames, if you use tls.issuerRef)"
            )
        if error.verify_code in _WRONG_TIME:
            return (
                f"the server's certificate was rejected ({error.verify_message}): renew the certificate and its CA, or "
                "correct this machine's clock"
            )
        trusted = "the system's CAs" if self._loaded is None else f"the CA file {self._ca_file or MOUNTED_CA}"
        return f"the server's certificate cannot be verified with {trusted} ({error.verify_message}): {_SET_CA}"

    def _current_context(self) -> ssl.SSLContext:
        """Return a context for the present CA file. While that file is unusable, keep the CAs that it had before."""
        file = self._ca_file or MOUNTED_CA
        try:
            is_used = self._ca_file is not None or self._loaded is not None or file.exists()
            content = read_text(file) if is_used else None
            if self._context is None or content != self._loaded:
                self._context, self._loaded = _create_context(content), content
        except (OSError, ValueError) as error:
            if self._context is None or self._loaded is None:
                reason = (error.strerror if isinstance(error, OSError) else None) or error
                raise TlsFailed(f"the CA file {file} cannot be used ({reason}): {_SET_CA}") from error
        return self._context


def _create_context(authorities: str | None) -> ssl.SSLContext:
    """Return a context that trusts the PEM certificates in `authorities`, or the system's CAs if that is `None`."""
    context = create_tls_context()
    if authorities is None:
        context.load_default_certs()
        defaults = ssl.get_default_verify_paths()
        bundle = next((each for each in _SYSTEM_BUNDLES if Path(each).is_file()), None)
        if defaults.cafile is None and bundle is not None:
            context.load_verify_locations(bundle)
    elif certificates := extract_certificates(authorities):
        context.load_verify_locations(cadata="".join(certificates))
    else:
        raise ValueError("it contains no PEM certificate")
    return context
