"""How `TlsTransport` passes received bytes to OpenSSL."""

import random
import ssl
from unittest.mock import Mock

import pytest

from raftq_k8s.util.tls_transport import TlsTransport
from tests.support.agents.http_tls import SERVER_NAME, HttpCertificate


class MeasuredBio:
    def __init__(self, bio):
        self._bio = bio
        self.largest_bytes = 0

    @property
    def pending(self):
        return self._bio.pending

    def write(self, data):
        written = self._bio.write(data)
        self.largest_bytes = max(self.largest_bytes, self._bio.pending)
        return written


@pytest.mark.parametrize("record_bytes", [1000, 16 << 10])
def test_large_input_reaches_openssl_in_pieces(tmp_path, record_bytes):
    """A `MemoryBIO` keeps the memory of its largest contents for as long as the connection is open."""
    certificate = HttpCertificate(tmp_path)
    to_client, from_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = certificate.client_context().wrap_bio(to_client, from_client, server_hostname=SERVER_NAME)
    socket, protocol = Mock(write=to_client.write, is_closing=lambda: False), Mock()
    secured = TlsTransport(socket, protocol, certificate.load().server_context())
    secured._incoming = incoming = MeasuredBio(secured._incoming)
    secured.begin()
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    secured.data_received(from_client.read())
    client.do_handshake()

    message = random.Random(0).randbytes(250_000)
    for start in range(0, len(message), record_bytes):
        client.write(message[start : start + record_bytes])
    while from_client.pending:
        secured.data_received(from_client.read(100_001))

    assert b"".join(call.args[0] for call in protocol.data_received.call_args_list) == message
    assert incoming.largest_bytes < 20 << 10
