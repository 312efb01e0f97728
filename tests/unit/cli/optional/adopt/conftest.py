import pytest
from yarl import URL

from raftq_k8s.cli.kubeconfig.proxy_variables import find_proxy
from raftq_k8s.cli.optional.adopt.registry import client


@pytest.fixture(autouse=True)
def no_real_registry(monkeypatch, closed_address, tmp_path):
    """Keep the lookup of an image's command away from real registries, and from the developer's own credentials."""
    closed = f"http://{closed_address}"
    for name in ("HTTPS_PROXY", "HTTP_PROXY"):
        monkeypatch.setenv(name, closed)
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "auth.json"))
    # The variables do not apply to loopback, so an image such as localhost/jobs would reach a local web server.
    monkeypatch.setattr(client, "find_proxy", lambda url: find_proxy(url) or (URL(closed) if url.port < 1024 else None))
