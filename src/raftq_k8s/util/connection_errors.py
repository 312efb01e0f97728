"""Describes the network errors of aiohttp in words that a user understands."""

import errno
import os
import ssl

import aiohttp

HANDSHAKE_FAILED = "the TLS handshake failed; if the server does not use TLS, connect with http://"


def describe_error(server: str, error: BaseException) -> str:
    """Return a message that names `server` and says why the request to it failed."""
    match error:
        case aiohttp.ClientConnectorDNSError():
            return f"{server}: cannot resolve the host name"
        case aiohttp.ConnectionTimeoutError():
            return f"{server}: connection timed out"
        case TimeoutError():
            return f"{server}: no response in time"
        case aiohttp.ClientConnectorCertificateError():
            return f"{server}: untrusted certificate: {error.certificate_error}"
        case aiohttp.ClientConnectorSSLError():  # its errno is an error number of the TLS library
            return f"{server}: {HANDSHAKE_FAILED}"
        case ssl.SSLError() | aiohttp.ClientOSError(__cause__=ssl.SSLError()):  # likewise
            return f"{server}: the TLS connection failed: {error}"
        case OSError(errno=int() as number) if number in errno.errorcode:
            return f"{server}: {os.strerror(number).lower()}"
        case aiohttp.ServerDisconnectedError() | aiohttp.ClientConnectorError(os_error=ConnectionResetError()):
            return f"{server} closed the connection without a response"  # possibly during the TLS handshake
        case aiohttp.ClientConnectorError():  # for example, the host's addresses failed for different reasons
            return f"{server}: cannot connect: {str(error.os_error) or type(error.os_error).__name__}"
        case _:
            return f"{server}: {str(error) or type(error).__name__}"
