"""The proxy's socket options do not depend on the constants that Python was built with."""

import runpy
import socket

import pytest

from raftq_k8s.proxy import buffers, sockets

LINUX_TCP_NOTSENT_LOWAT = 25


def test_unsent_bytes_are_limited_if_python_lacks_the_constant(monkeypatch: pytest.MonkeyPatch) -> None:
    """conda-forge builds its Python with kernel headers that lack the option."""
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    options = runpy.run_path(buffers.__file__)["HANDSHAKE_OPTIONS"]
    with socket.socket() as connection:
        sockets.configure(connection, options)
        assert connection.getsockopt(socket.IPPROTO_TCP, LINUX_TCP_NOTSENT_LOWAT) == 1
