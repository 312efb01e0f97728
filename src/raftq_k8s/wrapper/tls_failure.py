"""The error of a failed TLS handshake. It is not in `agent_tls.py`, so that catching it does not load OpenSSL."""


class TlsFailed(OSError):
    """No verified TLS connection could be set up. The message gives the cause and the remedy."""
