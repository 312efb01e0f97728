"""Tests of the HTTP parser of `raftq run`."""

import pytest

from raftq_k8s.wrapper.http_messages import MAX_RESPONSE_BYTES, MalformedResponse, encode_request, parse_response

COMPLETE = [
    b"HTTP/1.1 200 OK\r\nRAFTQ-Cluster:  a \r\ncontent-length: 2\r\n\r\n{}",
    b"HTTP/1.1 200\nRaftq-Cluster: a\nContent-Length: 2\n\n{}",
    b"HTTP/1.1 200 OK\r\nRaftq-Cluster: a\r\nTransfer-Encoding: Chunked\r\n\r\n1;x=y\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
    b"HTTP/1.1 200 OK\r\nRaftq-Cluster: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\nTrailer: 1\r\n\r\n",
    b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nRaftq-Cluster: a\r\nContent-Length: 2\r\n\r\n{}",
]


@pytest.mark.parametrize("sent", COMPLETE, ids=["length", "LF", "chunks", "trailer", "interim"])
def test_response_is_complete_with_its_last_byte(sent):
    response = parse_response(sent, is_closed=False)
    assert (response.status, response.headers["raftq-cluster"], response.body) == (200, "a", b"{}")
    assert not response.closes
    for length in range(len(sent)):
        assert parse_response(sent[:length], is_closed=False) is None
        with pytest.raises(MalformedResponse):
            parse_response(sent[:length], is_closed=True)


def test_response_without_a_length_ends_with_the_connection():
    sent = b"HTTP/1.1 200 OK\r\n\r\n{}"
    assert parse_response(sent, is_closed=False) is None
    assert parse_response(sent, is_closed=True)[2:] == (b"{}", True)


@pytest.mark.parametrize("head", [b"HTTP/1.0 200 OK", b"HTTP/1.1 200 OK\r\nConnection: Close"])
def test_server_can_announce_the_end_of_the_connection(head):
    assert parse_response(head + b"\r\nContent-Length: 0\r\n\r\n", is_closed=False).closes


@pytest.mark.parametrize(
    "sent",
    [
        b"SSH-2.0",
        b"HTTP/1.1 OK\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
        b"HTTP/1.1 100 Continue\r\n\r\n\r\n\r\n",
        b"HTTP/1.1 200 OK\r\n\r\n" + bytes(MAX_RESPONSE_BYTES),
    ],
    ids=["protocol", "status", "length", "nothing after an interim response", "size"],
)
def test_invalid_response_is_rejected(sent):
    with pytest.raises(MalformedResponse):
        parse_response(sent, is_closed=False)


def test_request_to_an_ipv6_address_has_brackets_and_a_length_in_bytes():
    sent = encode_request("PUT", ("::1", 7480), "/a", {"B": "c"}, "é")
    assert sent == "PUT /a HTTP/1.1\r\nHost: [::1]:7480\r\nB: c\r\nContent-Length: 2\r\n\r\né".encode()
