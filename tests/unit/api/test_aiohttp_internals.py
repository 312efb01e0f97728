"""Private attributes of aiohttp are used in one module, and only on tested versions."""

import ast
import inspect
import logging
import re
import tomllib

import aiohttp
import pytest
from aiohttp import web

from raftq_k8s.api.aiohttp_internals import TESTED_VERSIONS, InspectingConnection, is_tested_version
from raftq_k8s.api.connections import Connection
from raftq_k8s.api.portable_connection import PortableConnection
from raftq_k8s.api.server import HttpApi
from raftq_k8s.transport.listener import IncomingConnection
from tests.support.paths import REPOSITORY


def test_version_in_the_image_counts_as_tested():
    (pinned,) = re.findall(r"^aiohttp==(\S+)", (REPOSITORY / "constraints.txt").read_text(), re.MULTILINE)
    assert pinned in TESTED_VERSIONS, "see the docstring of api/aiohttp_internals.py for how to add a version"


def test_package_sets_no_upper_limit_on_aiohttp():
    dependencies = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["dependencies"]
    (requirement,) = (each for each in dependencies if each.startswith("aiohttp"))
    assert re.fullmatch(r"aiohttp>=[\d.]+", requirement)


@pytest.mark.parametrize("suffix", ["0", "rc1", ".dev0"])
def test_similar_version_does_not_count_as_tested(monkeypatch, suffix):
    monkeypatch.setattr(aiohttp, "__version__", max(TESTED_VERSIONS) + suffix)
    assert not is_tested_version()


@pytest.mark.parametrize(("version", "levels"), [(max(TESTED_VERSIONS), []), ("4.0.0a2", ["INFO"])])
async def test_only_an_untested_version_is_logged(raftq, monkeypatch, caplog, version, levels):
    monkeypatch.setattr(aiohttp, "__version__", version)
    caplog.set_level(logging.INFO)
    api = HttpApi(raftq, "127.0.0.1", 0)
    await api.start()
    await api.close()
    assert [record.levelname for record in caplog.records if version in record.getMessage()] == levels


def private_attributes(handler_class):
    """Return the private attributes of aiohttp's `RequestHandler` that the source of a subclass uses or overrides."""
    nodes = ast.walk(ast.parse(inspect.getsource(handler_class)))
    names = {node.attr for node in nodes if isinstance(node, ast.Attribute)} | set(vars(handler_class))
    return {name for name in names & set(dir(web.RequestHandler)) if re.match("_[a-z]", name)}


@pytest.mark.parametrize("handler_class", [Connection, PortableConnection, IncomingConnection])
def test_handlers_for_all_versions_use_no_private_attributes(handler_class):
    assert private_attributes(handler_class) == set()


def test_aiohttp_has_the_private_attributes_that_are_used():
    assert private_attributes(InspectingConnection) == {"_messages", "_reading_paused", "_request_count", "_waiter"}
