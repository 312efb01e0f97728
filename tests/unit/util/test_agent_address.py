"""Tests of parsing the agent addresses that users pass to `raftq run`."""

import re

import pytest

from raftq_k8s.util.agent_address import parse_address, split_addresses, uses_tls


@pytest.mark.parametrize("text", ["http://a:1 http://b:2", "http://a:1,http://b:2", " http://a:1 ,\thttp://b:2\n"])
def test_several_addresses_have_blanks_or_commas_between_them(text):
    assert split_addresses(text) == ["http://a:1", "http://b:2"]


@pytest.mark.parametrize("url", ["http://raftq.raftq", "raftq.raftq", "http://raftq.raftq/", " raftq.raftq:7480"])
def test_port_is_that_of_agents_by_default(url):
    assert parse_address(url) == ("raftq.raftq", 7480)


@pytest.mark.parametrize(
    ("url", "port"),
    [("http://raftq", 80), ("http://raftq:81", 81), ("raftq", 7480), ("raftq:", 7480), ("raftq/", 7480)],
)
def test_default_port_applies_only_to_a_url_with_a_scheme_and_no_port(url, port):
    assert parse_address(url, 80) == ("raftq", port)


@pytest.mark.parametrize(
    "url", ["ftp://raftq:7480", "http://raftq:many", "http://raftq:7480/v1", "http://raftq:7480?a=b"]
)
def test_other_addresses_are_refused_with_what_to_write(url, snapshot):
    with pytest.raises(ValueError, match=re.escape(url)) as raised:
        parse_address(url)
    snapshot(str(raised.value))


@pytest.mark.parametrize("url", ["https://raftq.raftq", " HTTPS://raftq.raftq:7480/\r\n"])
def test_https_uses_tls_on_the_same_port(url):
    assert (parse_address(url), uses_tls([url])) == (("raftq.raftq", 7480), True)


@pytest.mark.parametrize("plain", ["http://b", "b:7480"])
def test_mixed_schemes_are_refused(plain):
    assert not uses_tls([plain])
    with pytest.raises(ValueError, match="https://"):
        uses_tls(["https://a", plain])
