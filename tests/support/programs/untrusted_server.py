"""An HTTPS server on loopback whose certificate no client can verify."""

import ssl
from contextlib import asynccontextmanager

from aiohttp import web

from tests.support.kube.cluster_authority import ClusterAuthority


@asynccontextmanager
async def untrusted_server(folder, on_request=lambda: None):
    """Provide the port of a server that responds to `/STATUS` with that status.

    Its certificate has expired, names another address, and comes from an unknown CA.
    """

    async def respond(request):
        on_request()
        return web.Response(status=int(request.path[1:]))

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ClusterAuthority().issue(context, folder, address="192.0.2.1", expired=True)
    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()
