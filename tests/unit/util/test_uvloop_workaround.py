"""Client sockets do not close descriptors that belong to others by then."""

import os
import socket
from pathlib import Path

import pytest

from raftq_k8s.client import http
from raftq_k8s.kube import client
from raftq_k8s.transport import websocket
from raftq_k8s.util import application_session
from raftq_k8s.util.uvloop_workaround import create_client_socket

ADDRESS = (socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 1))


def test_garbage_collection_closes_no_descriptor():
    sock = create_client_socket(ADDRESS)
    descriptor = sock.fileno()
    os.close(descriptor)  # as uvloop does, without closing the socket object
    with Path(os.devnull).open("rb") as other_file:
        assert other_file.fileno() == descriptor
        del sock
        os.fstat(descriptor)


def test_explicit_close():
    sock = create_client_socket(ADDRESS)
    descriptor = sock.fileno()
    sock.close()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


@pytest.mark.parametrize("module", [websocket, client, http, application_session], ids=lambda module: module.__name__)
def test_all_http_clients_use_such_sockets(module):
    text = Path(module.__file__).read_text()
    parts = ("ClientSession(", "TCPConnector(", "socket_factory=")
    assert [text.count(part) for part in parts] == [1, 1, 1]
    assert text.count("create_client_socket") == 2, "imported and used"
