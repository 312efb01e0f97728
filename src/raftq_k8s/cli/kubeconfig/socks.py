"""Connects through a SOCKS 5 proxy. Import this module only when it is needed: it requires the pip extra `kubectl`."""

import aiohttp
import aiohttp_socks
from yarl import URL

ERRORS = (aiohttp_socks.ProxyError, aiohttp_socks.ProxyConnectionError, aiohttp_socks.ProxyTimeoutError)


def create_connector(proxy: URL) -> aiohttp.TCPConnector:
    """Return a connector that lets the proxy resolve host names, and does not limit the number of connections."""
    kind = aiohttp_socks.ProxyType.SOCKS5
    return aiohttp_socks.ProxyConnector(
        proxy.host or "", proxy.port or 1080, kind, proxy.user, proxy.password, rdns=True, limit=0
    )
