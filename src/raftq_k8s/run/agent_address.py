"""Addresses and token of agents, as `raftq run` gets them. Imports little, as there is a process for each program."""

from os import environ
from pathlib import Path
from urllib.parse import urlsplit

from raftq_k8s.release import VERSION
from raftq_k8s.text_input import read_text, trim

RELEASE = {"User-Agent": f"raftq/{VERSION}"}
"""Header of each request: agents may have to treat an earlier release differently."""
SET_TOKEN = "set the token with --token-file FILE, RAFTQ_TOKEN_FILE or RAFTQ_TOKEN"
_DEFAULT_PORT = 7480
_PORT_FOR_MEMBERS = b"This port is for members"
"""How an agent's response to other clients begins on its port for members. Released clients compare these bytes too, so
they are a fixed marker: `transport/websocket.py` must keep sending them."""


def split_addresses(text: str) -> list[str]:
    """Several URLs, with blanks or commas between them."""
    return trim(text).replace(",", " ").split()


def parse_address(url: str) -> tuple[str, int]:
    """Host and port, by default the port of agents. Raises `ValueError`."""
    url = trim(url)
    try:
        parts = urlsplit(url if "//" in url else f"//{url}")
        host, port = parts.hostname, parts.port or _DEFAULT_PORT
    except ValueError:  # its message does not name the address
        parts, host, port = urlsplit(""), None, 0
    if not host or parts.scheme not in ("", "http"):
        raise ValueError(f"{url!r} is not http://HOST:PORT")
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise ValueError(f"{url!r} has a path, which agents do not: write http://{parts.netloc}")
    return host, port


def describe_other_server(status: int, body: bytes) -> str:
    """What has sent this response, which is none of an agent's HTTP API."""
    if body.startswith(_PORT_FOR_MEMBERS):
        return f"this port is for members: the HTTP API has another one, by default {_DEFAULT_PORT}"
    return f"another server answers there, with status {status}"


def current_token(text: str) -> str:
    """First line: while a token is replaced, there are two."""
    return trim(trim(text).partition("\n")[0])


def read_token(file: Path) -> str:
    """Raises `ValueError`."""
    try:
        return current_token(read_text(file))
    except (OSError, ValueError) as error:
        reason = (error.strerror if isinstance(error, OSError) else None) or error
        raise ValueError(f"the token file {file} cannot be read: {reason}") from error


def authorization(token_file: Path | None) -> dict[str, str]:
    """Header with the token of this file, or else of the variable RAFTQ_TOKEN, if it is set. Raises `ValueError`."""
    if token_file is not None:
        return {"Authorization": f"Bearer {read_token(token_file)}"}
    token = current_token(environ.get("RAFTQ_TOKEN", ""))
    return {"Authorization": f"Bearer {token}"} if token else {}
