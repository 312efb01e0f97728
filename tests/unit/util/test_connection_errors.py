import ssl
from unittest.mock import Mock

import aiohttp

from raftq_k8s.util.connection_errors import describe_error


def test_error_without_a_text_is_described_by_its_type():
    assert describe_error("http://a:7480", EOFError()) == "http://a:7480: EOFError"


def test_tls_error_number_is_not_mistaken_for_an_errno():
    cause = ssl.SSLError(ssl.SSL_ERROR_SSL, "certificate required")
    wrapped = aiohttp.ClientOSError(*cause.args)
    wrapped.__cause__ = cause
    for error in (cause, wrapped):
        assert "certificate required" in describe_error("https://a:7480", error)


def test_only_a_reset_while_connecting_is_described_as_a_closed_connection():
    def describe(cause):
        return describe_error("https://a:7480", aiohttp.ClientConnectorError(Mock(), cause))

    assert describe(ConnectionResetError()) == describe_error("https://a:7480", aiohttp.ServerDisconnectedError())
    assert "refused, unreachable" in describe(OSError("Multiple exceptions: refused, unreachable"))
