"""Access control: which requests need the API token, and which are allowed without it.

If a token is configured, changes need `Authorization: Bearer TOKEN`. This applies even to localhost, because behind a
service mesh all clients appear to be local. `protect_reads` requires the token for reads too, and `open_writes` allows
changes to the document without it. Probes and metrics never need the token, because the kubelet has none. The routes
for singletons do their own authentication (see `elections.py`).

If no token is configured, an agent that listens only on loopback trusts its clients. It still rejects cross-site
requests from browsers, and administrative requests that a proxy forwarded. An agent without a token that listens on
other addresses is read-only, unless `open_writes` is set.

The token file is reloaded when it changes, so a token can be rotated without a restart. Each line is a valid token, so
the file can hold both the old and the new one while clients switch. Replace the file atomically, as Kubernetes does:
otherwise a half-written token would be accepted.
"""

import hmac
import time
from collections.abc import Callable
from enum import Enum
from functools import lru_cache
from hashlib import sha256
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import urlsplit

from aiohttp import web

from raftq_k8s.api.problems import Problem
from raftq_k8s.reloading_file import ReloadingFile
from raftq_k8s.text_input import to_utf8

TOKEN_CHECK_INTERVAL_S = 1.0
_MAX_TOKEN_FILE_BYTES = 64 << 10
_FORWARDING_HEADERS = ("Forwarded", "X-Forwarded-For", "X-Real-IP", "Via")
_CHALLENGE = {"WWW-Authenticate": 'Bearer realm="raftq"'}


class Access(Enum):
    """The access category of an HTTP route. It determines who may call the route."""

    __hash__ = object.__hash__  # `Enum.__hash__` is slow Python code, and each request calls it three times

    PROBE = "probe"
    """The route needs no API token, because it reveals nothing confidential. Examples are the probes and `/metrics`."""
    READ = "read"
    WRITE = "write"
    """The route changes the replicated JSON document, or opens or closes a write session."""
    CANDIDATE = "candidate"
    """The route is called by `raftq run --election`. Its handler, not `Authorizer`, authenticates the caller."""
    ADMINISTER = "administer"
    """The route changes the cluster or this process, or returns information that is only for administrators."""


class Authorizer:
    def __init__(
        self,
        host: str,
        token_file: Path | None = None,
        *,
        protect_reads: bool = False,
        open_writes: bool = False,
        advertised: str = "",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Load the tokens. Raise `UnusableFile` if `token_file` cannot be read or contains no token.

        `host` is the bind address of the HTTP API, and `advertised` is the `host:port` that this agent advertises to
        clients. With `open_writes`, changes to the document need no token.
        """
        self._tokens: ReloadingFile[tuple[bytes, ...]] | None = None
        if token_file is not None:
            self._tokens = ReloadingFile(
                "API token",
                [token_file],
                lambda: _read_digests(token_file),
                check_interval_s=TOKEN_CHECK_INTERVAL_S,
                clock=clock,
            )
            self._tokens.get()
        self._trusts_clients = token_file is None and _is_loopback(host)
        self._advertised = advertised
        self._open = {Access.PROBE, Access.CANDIDATE}
        if not protect_reads:
            self._open.add(Access.READ)
        if open_writes or self._trusts_clients:
            self._open.add(Access.WRITE)

    def needs_token(self, access: Access) -> bool:
        return access not in self._open and not self._trusts_clients

    def check(self, request: web.BaseRequest, access: Access) -> None:
        """Check that the client may call a route of the category `access`. If not, raise `Problem` (401 or 403)."""
        if self._trusts_clients and access is not Access.PROBE:
            _check_not_rebound(request, self._advertised)
        if access in self._open:
            if access is Access.WRITE:
                _check_not_cross_site(request)
        elif self._tokens is not None:
            _check_token(request, self._tokens.get_last_valid())
        elif self._trusts_clients:
            _check_not_forwarded(request)
        else:
            raise _forbidden(
                "this request requires an API token, but the agent has none configured: set token_file, or set "
                "http_host to 127.0.0.1 to accept local clients without a token"
            )


def _check_token(request: web.BaseRequest, digests: tuple[bytes, ...]) -> None:
    scheme, _, token = request.headers.get("Authorization", "").partition(" ")
    if scheme.lower() != "bearer":
        detail = "this request requires the API token in the header Authorization: Bearer TOKEN; nothing was done"
        raise Problem(401, "token-missing", "Token missing", detail, headers=_CHALLENGE)
    digest = sha256(token.strip().encode("utf-8", "surrogateescape")).digest()
    if sum(hmac.compare_digest(digest, valid) for valid in digests) == 0:  # no short circuit, for constant time
        raise Problem(
            403,
            "invalid-token",
            "Invalid token",
            "the bearer token does not match this agent's API token; nothing was done",
        )


def _check_not_cross_site(request: web.BaseRequest) -> None:
    """Reject a request with the header `Sec-Fetch-Site: cross-site`. This stops other websites from writing data
    through a user's browser.
    """
    if request.headers.get("Sec-Fetch-Site") == "cross-site":
        raise _forbidden("cross-site browser requests are not allowed to write data")


def _check_not_rebound(request: web.BaseRequest, advertised: str) -> None:
    """Reject a request whose `Host` header suggests DNS rebinding.

    Another site can point its DNS name at this machine. The browser then treats the agent as part of that site, but the
    `Host` header still contains the site's name.
    """
    if not _names_this_agent(request.headers.get("Host", ""), advertised):
        raise _forbidden(
            "the request's Host header is not allowed. This agent has no API token, so the header must be localhost, "
            "an IP address, or the host in the setting advertise_http"
        )


@lru_cache(maxsize=64)
def _names_this_agent(host: str, advertised: str) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname
        if name not in (None, "localhost", urlsplit(f"//{advertised}").hostname):
            ip_address(name)  # an IP address involves no DNS, so it cannot be rebound
    except ValueError:
        return False
    return True


def _check_not_forwarded(request: web.BaseRequest) -> None:
    """Reject a request that has a proxy header, such as `X-Forwarded-For`. Also reject a request whose `Origin` header
    is not a loopback host.
    """
    if any(name in request.headers for name in _FORWARDING_HEADERS):
        raise _forbidden(
            "this agent has no API token, so it rejects administrative requests that a proxy forwarded: set "
            "token_file, or send the request directly"
        )
    if not all(map(_is_local_origin, request.headers.getall("Origin", ()))):
        raise _forbidden(
            "cannot accept an administrative request from this web page. This agent has no API token, so the page "
            "must be served from localhost"
        )


def _forbidden(reason: str) -> Problem:
    return Problem(403, "forbidden", "Forbidden", f"{reason}; nothing was done")


def _is_local_origin(origin: str) -> bool:
    try:
        return _is_loopback(urlsplit(origin).hostname or "")
    except ValueError:
        return False


def _is_loopback(host: str) -> bool:
    if host.lower() == "localhost":
        return True
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback


def _read_digests(path: Path) -> tuple[bytes, ...]:
    """Return the SHA-256 digest of each token in the file.

    Digests all have the same length, so the time of a comparison reveals nothing about a token.
    """
    with path.open("rb") as file:
        lines = to_utf8(file.read(_MAX_TOKEN_FILE_BYTES)).splitlines()
    digests = tuple(sha256(line.strip()).digest() for line in lines if line.strip())
    if not digests:
        raise ValueError("the file contains no token")
    return digests
