"""Tests of parsing the agent addresses that users pass to `raftq run`."""

import re

import pytest

from raftq_k8s.run.agent_address import parse_address, split_addresses


@pytest.mark.parametrize("text", ["http://a:1 http://b:2", "http://a:1,http://b:2", " http://a:1 ,\thttp://b:2\n"])
def test_several_addresses_have_blanks_or_commas_between_them(text):
    assert split_addresses(text) == ["http://a:1", "http://b:2"]


@pytest.mark.parametrize("url", ["http://raftq.raftq", "raftq.raftq", "http://raftq.raftq/", " raftq.raftq:7480"])
def test_port_is_that_of_agents_by_default(url):
    assert parse_address(url) == ("raftq.raftq", 7480)


@pytest.mark.parametrize(
    "url", ["https://raftq:7480", "http://raftq:many", "http://raftq:7480/v1", "http://raftq:7480?a=b"]
)
def test_other_addresses_are_refused_with_what_to_write(url, snapshot):
    with pytest.raises(ValueError, match=re.escape(url)) as raised:
        parse_address(url)
    snapshot(str(raised.value))
