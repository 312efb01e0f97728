"""Decides which servers a command connects to, how it verifies them, and which API token it sends.

The command's options take precedence. Without `--ca-file`, a command in an agent's pod uses the TLS settings of that
agent, so that `kubectl exec raftq-0 -- raftq status` needs no option.

A sidecar's proxy loads this module, so it must not import typer.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from raftq_k8s.client.http import BearerToken, normalize_endpoint
from raftq_k8s.util.agent_address import current_token, split_url
from raftq_k8s.util.host_port import parse_ip
from raftq_k8s.util.text_input import trim

_THIS_MACHINE = "127.0.0.1"


class AgentAccess(NamedTuple):
    """The URLs of the agents, and the arguments of `Client` that verify their certificates."""

    servers: list[str]
    ca_file: Path | None = None
    ca_pem: str | None = None
    server_name: str | None = None


class LocalTls(NamedTuple):
    """The settings with which the agent on this machine verifies the other agents. An empty string means unset."""

    ca_file: str
    server_name: str
    advertised: str


def find_local_tls(environment: Mapping[str, str]) -> LocalTls | None:
    """Return the TLS settings of the agent that `environment` configures, or `None` if there is no certificate."""
    names = ("HTTP_TLS_CERT", "HTTP_TLS_CA", "HTTP_TLS_SERVER_NAME", "ADVERTISE_HTTP")
    certificate, *settings = (trim(environment.get(f"RAFTQ_{name}", "")) for name in names)
    return LocalTls(*settings) if certificate else None


def choose_access(servers: Sequence[str], ca_file: Path | None, local: LocalTls | None) -> AgentAccess:
    """Return how to reach `servers`, or the agent on this machine if there are none.

    An address without a scheme uses TLS if there is a CA file or a local agent with TLS. Raises `ValueError` for an
    invalid address.
    """
    if ca_file is not None and local is not None and all(map(_is_by_address, servers)):
        local = local._replace(ca_file=str(ca_file))  # keep the agent's TLS server name
        ca_file = None
    if ca_file is not None:
        # A certificate names localhost, but not its IP address.
        return AgentAccess([normalize_endpoint(each, "https") for each in servers or ["localhost"]], ca_file)
    urls = [normalize_endpoint(each, "http" if local is None else "https") for each in servers or [_THIS_MACHINE]]
    if local is None:
        return AgentAccess(urls)
    name = local.server_name or None
    if name is None and all(map(_is_by_address, urls)):
        name = _host_of(local.advertised) or "localhost"
    return AgentAccess(urls, Path(local.ca_file) if local.ca_file else None, server_name=name)


def _is_by_address(server: str) -> bool:
    """Return whether `server` has an IP address in place of a host name. Raises `ValueError` if it is invalid."""
    return parse_ip(split_url(server).hostname or "") is not None


def _host_of(address: str) -> str | None:
    with suppress(ValueError):
        return urlsplit(f"//{address}").hostname
    return None


def choose_token(token_file: Path | None, from_secret: BearerToken | None) -> BearerToken:
    """Return the token in `token_file`, or else the one from the agents' Secret, or else that in RAFTQ_TOKEN.

    Raises `ValueError` if RAFTQ_TOKEN is chosen and is invalid.
    """
    if token_file is None and from_secret is not None:
        return from_secret
    return BearerToken(token_file or current_token(os.environ.get("RAFTQ_TOKEN", "")) or None)
