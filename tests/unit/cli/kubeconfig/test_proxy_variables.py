import pytest
from yarl import URL

from raftq_k8s.cli.kubeconfig.proxy_variables import find_proxy


@pytest.fixture(autouse=True)
def proxy(monkeypatch):
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("https_proxy", "proxy:3128")


def test_proxy_of_the_scheme_is_used():
    assert find_proxy(URL("https://api.example.com")) == URL("http://proxy:3128")
    assert find_proxy(URL("http://api.example.com")) is None


@pytest.mark.parametrize("proxy", ["http://proxy:99999", "http://[::1", "socks4://proxy", "http://"])
def test_unusable_proxy_is_an_error(monkeypatch, proxy):
    monkeypatch.setenv("https_proxy", proxy)
    with pytest.raises(ValueError):  # noqa: PT011  (yarl's messages vary)
        find_proxy(URL("https://api.example.com"))


@pytest.mark.parametrize("server", ["https://localhost:6443", "https://127.0.0.1:6443", "https://[::1]:6443"])
def test_loopback_is_never_proxied(server):
    assert find_proxy(URL(server)) is None


@pytest.mark.parametrize(
    ("exceptions", "server", "is_proxied"),
    [
        ("*", "https://api.example.com", False),
        ("other, EXAMPLE.com", "https://api.example.com", False),
        ("example.com", "https://example.com", False),
        (".example.com", "https://example.com", True),
        ("*.example.com", "https://api.example.com", False),
        ("ample.com", "https://example.com", True),
        ("example.com:443", "https://example.com", False),
        ("example.com:443", "https://example.com:6443", True),
        ("10.0.0.0/8", "https://10.1.2.3:6443", False),
        ("10.0.0.0/8", "https://11.1.2.3:6443", True),
        ("10.1.2.3:6443", "https://10.1.2.3:6443", False),
        ("fd00::1", "https://[fd00::1]:6443", False),
        ("[fd00::1]:443", "https://[fd00::1]:6443", True),
        ("10.0.0.0/64,,", "https://10.1.2.3", True),
    ],
)
def test_exceptions_are_those_of_go(monkeypatch, exceptions, server, is_proxied):
    monkeypatch.setenv("NO_PROXY", exceptions)
    assert (find_proxy(URL(server)) is not None) == is_proxied
