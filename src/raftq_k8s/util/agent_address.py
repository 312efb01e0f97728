"""Parses the agents' addresses, reads the API token, and describes responses that did not come from an agent.

This module has few imports, all from the standard library, because every process of `raftq run` loads it.
"""

from collections.abc import Sequence
from ipaddress import ip_address
from os import environ
from pathlib import Path
from urllib.parse import urlsplit

from raftq_k8s.release import VERSION
from raftq_k8s.util.text_input import read_text, trim

RELEASE = {"User-Agent": f"raftq/{VERSION}"}
"""The `User-Agent` header, which tells the agents the version of `raftq run` or of the Python client."""
SET_TOKEN = "set the token with --token-file FILE, RAFTQ_TOKEN_FILE or RAFTQ_TOKEN"
TLS_REQUIRED = "urn:raftq:problem:tls-required"
"""Problem type with which an agent that is set to TLS only refuses plain HTTP."""
USE_HTTPS = "use https:// in --server, and set the CA with --ca-file FILE or RAFTQ_CA_FILE"
PROBLEM_PREFIX = "urn:raftq:problem:"
"""Prefix of the `type` field in the JSON error responses of an agent."""
GATEWAY_ERRORS = (502, 503, 504)
"""Statuses with which a proxy reports that it cannot reach the server behind it."""
_DEFAULT_PORT = 7480
_PORT_FOR_MEMBERS = b"This port is for members"
"""Start of the error text that an agent's Raft port returns to plain HTTP requests.

Clients compare these bytes, so they are a fixed marker that `transport/websocket.py` must keep sending.
"""


def split_addresses(text: str) -> list[str]:
    """Split a list of URLs that are separated by whitespace or commas."""
    return trim(text).replace(",", " ").split()


def parse_address(url: str) -> tuple[str, int]:
    """Return the host and port of an agent's URL. The port defaults to 7480. Raise `ValueError` for an invalid URL."""
    url = trim(url)
    try:
        parts = urlsplit(url if "//" in url else f"//{url}")
        host, port = parts.hostname, parts.port or _DEFAULT_PORT
    except ValueError:  # the original message does not include the address, so a better one is raised below
        parts = urlsplit("")
        host = None
        port = 0
    if not host or parts.scheme not in ("", "http", "https"):
        raise ValueError(f"{url!r} is not of the form http://HOST:PORT or https://HOST:PORT")
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise ValueError(
            f"{url!r} must not have a path, query or fragment: use {parts.scheme or 'http'}://{parts.netloc}"
        )
    return host, port


def is_loopback(host: str) -> bool:
    if host.lower() == "localhost":
        return True
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def uses_tls(urls: Sequence[str]) -> bool:
    """Return whether the agents' URLs begin with `https`. Raise `ValueError` if only some of them do."""
    found = {trim(url).lower().startswith("https://") for url in urls}
    if len(found) > 1:
        raise ValueError(
            "only some of the URLs begin with https://, so a failover could send the token unencrypted: use the same "
            "scheme for all of them"
        )
    return True in found


def describe_other_server(status: int, body: bytes) -> str:
    """Return an error message for an HTTP response that did not come from an agent's HTTP API."""
    if body.startswith(_PORT_FOR_MEMBERS):
        return (
            f"this port carries Raft traffic between the agents; use their HTTP port instead ({_DEFAULT_PORT} by "
            "default)"
        )
    if status in GATEWAY_ERRORS:
        return (
            f"a server that is not a raftq agent responded with status {status}. It may be a proxy or service mesh "
            "that cannot reach the agents"
        )
    return f"the server at that address is not a raftq agent (it responded with status {status})"


def current_token(text: str) -> str:
    """Return the first line of `text`, which is the current API token. A second line exists during a token rotation."""
    return trim(trim(text).replace("\r", "\n").partition("\n")[0])


def read_token(file: Path) -> str:
    """Return the API token on the first line of a file. Raise `ValueError` if the file cannot be read."""
    try:
        return current_token(read_text(file))
    except (OSError, ValueError) as error:
        reason = (error.strerror if isinstance(error, OSError) else None) or error
        raise ValueError(f"the token file {file} cannot be read: {reason}") from error


def authorization(token_file: Path | None) -> dict[str, str]:
    """Return the `Authorization` header. The token comes from `token_file` if given, and otherwise `RAFTQ_TOKEN`.

    Return no header if there is neither. Raise `ValueError` if the file cannot be read or the token is invalid.
    """
    token = current_token(environ.get("RAFTQ_TOKEN", "")) if token_file is None else read_token(token_file)
    if "\0" in token:
        raise ValueError("the token contains a control character: remove it from the token file or from RAFTQ_TOKEN")
    return {"Authorization": f"Bearer {token}"} if token or token_file is not None else {}
