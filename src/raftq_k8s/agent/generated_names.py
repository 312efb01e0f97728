"""Derives the names of an agent's generated certificate from its settings.

The chart does not pass them, because Kustomize may change the prefix and the namespace after rendering.
"""

import os
import re
from typing import Final

from raftq_k8s.config.resolve import ResolvedConfig, parse_address
from raftq_k8s.controllers.generated_ca import IDENTITY_FILE
from raftq_k8s.discovery.source import local_cluster_domain
from raftq_k8s.util.certificate_names import http_api_names, qualified_names
from raftq_k8s.util.host_port import parse_ip

_DNS_NAME: Final = re.compile(r"(?=.{1,253}$)(\*\.)?([-\w]{1,63}\.)*[-\w]{1,63}", re.ASCII)


def generated_names(resolved: ResolvedConfig) -> tuple[str, ...]:
    """Return the names of the agent's certificate, or none if it is not generated.

    The first name is the same for all agents, which verify it of each other. The pod's address is left out unless the
    agent advertises it, because other pods reuse it.
    """
    config = resolved.config
    identity = os.path.realpath(resolved.auth_copies / IDENTITY_FILE)
    if not config.auth_secret or os.path.realpath(config.http_tls_cert) != identity:
        return ()
    namespace, domain = config.namespace, config.cluster_domain or local_cluster_domain()
    headless = qualified_names(config.service, namespace, domain)
    candidates = (
        config.http_tls_server_name,
        f"{resolved.name_prefix}.{namespace}.svc",
        *http_api_names(resolved.name_prefix, namespace, domain),
        *headless,
        f"{resolved.name}.{config.service}",  # OpenSSL accepts no wildcard before a single label
        *(f"*.{each}" for each in headless[1:]),
        parse_address("advertise_http", resolved.advertise_http).host,
        "127.0.0.1",
        "::1",
    )
    return tuple(dict.fromkeys(filter(_is_valid, (each.lower().removesuffix(".") for each in candidates))))


def _is_valid(name: str) -> bool:
    """Return whether `name` can exist. Some verifiers reject a whole certificate for one empty or overlong label."""
    return _DNS_NAME.fullmatch(name) is not None or parse_ip(name) is not None
