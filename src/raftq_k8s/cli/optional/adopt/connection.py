"""Connects `raftq adopt` to the agents through the kubeconfig, and finds out how the wrapper must connect to them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple
from urllib.parse import urlsplit

import msgspec

from raftq_k8s.cli.common import client_options
from raftq_k8s.cli.common.output import warn
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions
from raftq_k8s.cli.optional.adopt.agents_ca import ConfigMapKey
from raftq_k8s.cli.optional.adopt.injection import AgentsInfo
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.adopt.snapshot import check_config_map, find_release
from raftq_k8s.status.elections import ElectionList
from raftq_k8s.util.tls_files import SELF_SIGNED_PROBLEM, SELF_SIGNED_REMEDY


class AgentsConnection(NamedTuple):
    agents: AgentsInfo
    elections: Callable[[], Awaitable[ElectionList]]
    """Lists the elections in the Deployment's namespace, and possibly others. It raises `ClientError`."""


@asynccontextmanager
async def connect(
    api: RemoteClient, options: ClusterOptions, release_name: str | None, config_map: ConfigMapKey | None
) -> AsyncIterator[AgentsConnection]:
    """Connect to the agents of the Helm release that `options` and `release_name` select.

    The namespace of `api` is that of the Deployment. If `config_map` is given, the wrapper takes the CA certificate
    from there. Raises `KubeError` or `CannotAdopt`.
    """
    release = await find_release(api, options.namespace or None, release_name)
    chosen = msgspec.structs.replace(options, namespace=release.namespace)
    remote = await asyncio.to_thread(client_options.open_cluster, chosen, release.name)
    try:
        agents = release.agents
        if (tls := remote.agent_tls()).enabled:
            service = urlsplit(agents.service)
            # Only the name that the agents verify among themselves is certain to be in the certificate.
            server = f"https://{tls.server_name or f'{service.hostname}.svc'}:{service.port}"
            agents = msgspec.structs.replace(agents, server=server, ca=config_map.source if config_map else tls.ca)
        if tls.self_signed:
            problem = f"the agents' certificate {SELF_SIGNED_PROBLEM}, including this singleton"
            warn(f"{problem}; {SELF_SIGNED_REMEDY}")
        if config_map is not None:
            if not tls.enabled:
                raise CannotAdopt(
                    f"--ca-configmap needs TLS, but not all agents of the Helm release {release.name} serve it: set "
                    "the Helm value tls.enabled and wait for the rollout, or leave out the option"
                )
            await check_config_map(api, config_map)
        async with client_options.make_client(remote.servers, None, remote=remote) as client:
            elections = partial(client_options.read_elections, client, api.namespace)
            yield AgentsConnection(agents, elections)
    finally:
        await asyncio.to_thread(remote.disconnect)
