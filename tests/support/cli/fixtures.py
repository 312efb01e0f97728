"""Fixtures that the tests of `cli/` and of `cli/kubeconfig/` share."""

import os

import pytest

from tests.support.kube.closed_port import closed_port


@pytest.fixture(autouse=True)
def no_system_certificates(monkeypatch):
    """Skip the system's CA certificates, which no test needs and which slow down every Kubernetes connection."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


@pytest.fixture
def closed_address():
    """Return `host:port` of a reserved port that refuses connections."""
    with closed_port() as port:
        yield f"127.0.0.1:{port}"
