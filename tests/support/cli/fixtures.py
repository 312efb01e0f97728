"""Fixtures that the tests of `cli/` and of `cli/kubeconfig/` share."""

import os
from contextlib import contextmanager

import pytest

from raftq_k8s.cli.common.suggestions import select, selected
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


@contextmanager
def selecting(place):
    """Select a cluster for a block, as the options of a command do."""
    before = selected()
    select(place)
    try:
        yield
    finally:
        select(before)
