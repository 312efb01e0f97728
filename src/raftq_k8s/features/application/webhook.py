"""Hook that posts to a URL (`application_webhook`)."""

import asyncio
from urllib.parse import urlsplit

import aiohttp
import msgspec

from raftq_k8s.features.application.hooks import HookFailed, NotifyHook, RoleNotice
from raftq_k8s.util.tls_context import system_tls_context
from raftq_k8s.util.uvloop_workaround import create_client_socket


class Webhook(NotifyHook):
    """A hook that posts each change of role or leader to a URL as JSON. A status from 200 to 299 means success."""

    name = "webhook"

    def __init__(self, url: str) -> None:
        self._url = url
        # Loading the CAs blocks the event loop, so it must not wait for a failover.
        self._tls = system_tls_context() if urlsplit(url).scheme == "https" else None

    async def _notify(self, notice: RoleNotice) -> None:
        """Post the notice as JSON. The caller sets the timeout.

        Each call opens a new connection, because an idle connection may have been dropped.
        """
        headers = {"Content-Type": "application/json"}
        no_timeout = aiohttp.ClientTimeout(total=None)
        connector = aiohttp.TCPConnector(socket_factory=create_client_socket, ssl=self._tls or True)
        try:
            async with (
                aiohttp.ClientSession(connector=connector, timeout=no_timeout) as session,
                session.post(
                    self._url, data=msgspec.json.encode(notice), headers=headers, allow_redirects=False
                ) as response,
            ):
                if not 200 <= response.status < 300:
                    raise HookFailed(
                        f"{self._url} responded with status {response.status} when notified that this member's role is "
                        f"{notice.role}"
                    )
        except (aiohttp.ClientError, OSError, asyncio.IncompleteReadError) as error:
            raise HookFailed(f"the request to {self._url} failed: {error}") from error
