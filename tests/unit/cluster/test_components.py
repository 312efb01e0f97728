"""The cluster runs as root, so it must never signal a process that is not its own."""

import json
import os
import signal

import pytest

from tests.cluster import components
from tests.cluster.components import Component
from tests.support.waiting import eventually


@pytest.fixture
def sleeper(tmp_path, monkeypatch):
    monkeypatch.setattr(components, "_RECORDS", tmp_path)
    monkeypatch.setattr(components, "LOGS", tmp_path)
    component = Component("sleeper")
    component.launch("sleep", 300)
    pid = component.pid
    yield component
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)


def test_process_that_reuses_the_id_of_a_component_is_not_killed(sleeper, tmp_path):
    pid, record = sleeper.pid, json.loads((tmp_path / "sleeper.json").read_text())
    (tmp_path / "sleeper.json").write_text(json.dumps(record | {"started_at": record["started_at"] - 1}))
    sleeper.stop()
    assert components.process(pid) is not None


def test_component_that_exits_by_itself_has_crashed(sleeper):
    sleeper.signal(signal.SIGKILL)
    eventually(lambda: sleeper.has_crashed, "the crash")


def test_stopped_component_has_not_crashed(sleeper):
    sleeper.stop()
    assert (sleeper.pid, sleeper.has_crashed) == (None, False)
