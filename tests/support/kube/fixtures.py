"""Fixtures that the tests of `kube/` and of `controllers/` share."""

import ssl

import pytest

from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.fake_leadership import VOTERS
from tests.support.kube.overload import Overload


@pytest.fixture
async def api():
    async with FakeKubeApi() as fake:
        for name in VOTERS:
            fake.create(name)
        yield fake


@pytest.fixture
def server_tls() -> ssl.SSLContext:
    return ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)


@pytest.fixture
def overload(api, monkeypatch):
    return Overload(api, monkeypatch)
