"""Access to the Kubernetes API from inside a pod."""

import os
import ssl
from pathlib import Path

import aiohttp

_FOLDER = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def namespace() -> str:
    return (_FOLDER / "namespace").read_text()


def api_session() -> aiohttp.ClientSession:
    """Return a session without timeouts, whose requests raise `aiohttp.ClientResponseError` for an error status."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    return aiohttp.ClientSession(
        f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}",
        connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=_FOLDER / "ca.crt")),
        headers={"Authorization": f"Bearer {(_FOLDER / 'token').read_text()}"},
        timeout=aiohttp.ClientTimeout(),
        raise_for_status=True,
    )
