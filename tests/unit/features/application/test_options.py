import errno
import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftq_k8s.config.settings import AgentConfig, ConfigError
from raftq_k8s.features.application import options as factory
from raftq_k8s.features.application.application_controller import ApplicationController
from raftq_k8s.features.application.options import create_application_controller, manages_application
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId

ELECTION_TIMEOUT = 1000.0


def settings(**options: Any) -> AgentConfig:
    return AgentConfig(pod_uid="uid", **{f"application_{key}": value for key, value in options.items()})


def create(options: AgentConfig) -> ApplicationController:
    node = SimpleNamespace(state=SimpleNamespace(application=None))
    return create_application_controller(options, cast(Raftq, node), MemberId("raftq-0"), ELECTION_TIMEOUT)


@pytest.mark.parametrize(
    ("options", "is_enabled"),
    [
        ({}, False),
        ({"exec": "true"}, True),
        ({"webhook": "http://127.0.0.1"}, True),
        ({"file": "leader.json"}, True),
        ({"status_source": "put"}, True),
        ({"watchdog": 3}, True),
        ({"mode": "off", "exec": "true"}, False),
        ({"mode": "exclusive"}, True),
    ],
)
def test_controller_is_enabled_by_a_hook_or_its_mode(options: dict[str, Any], is_enabled: bool) -> None:
    assert manages_application(settings(**options)) is is_enabled


def test_mode_off_contradicts_a_watchdog() -> None:
    with pytest.raises(ConfigError, match=r"application_mode\W+off"):
        assert manages_application(settings(mode="off", watchdog=3))


@pytest.mark.parametrize(
    "options",
    [
        {"mode": "exclusive"},
        {"exec": "true", "stop_timeout_ms": 3999.0},
        {"exec": "'unclosed"},
        {"exec": " "},
        {"webhook": "ftp://there/"},
        {"webhook": "http:///path"},
        {"file": "/nowhere/leader.json"},
        {"file": "/proc"},
        {"watchdog": 1 << 19},
    ],
)
async def test_invalid_options_are_rejected(options: dict[str, Any], snapshot: Callable[..., None]) -> None:
    with pytest.raises(ConfigError) as raised:
        create(settings(**options))
    snapshot(str(raised.value), {os.strerror(errno.EBADF): "EBADF", "No closing quotation": "ERROR OF SHLEX"})


@pytest.mark.parametrize(
    ("options", "container", "is_one_place"),
    [
        ({"exec": "true"}, None, True),
        ({"watchdog": 3}, "uid/worker", True),
        ({"watchdog": 3}, None, False),
        ({"status_source": "put"}, "uid/worker", False),
    ],
)
def test_place_is_kept_where_the_next_process_is_a_witness(
    monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], container: str | None, is_one_place: bool
) -> None:
    monkeypatch.setattr(factory, "container_of_watchdog", lambda: container)
    places = {factory._place(settings(**options)) for _ in range(2)}
    assert (len(places) == 1) is is_one_place


async def test_options_create_a_controller(tmp_path: Path) -> None:
    controller = create(settings(exec="true", webhook="http://127.0.0.1/", file=str(tmp_path / "leader.json")))
    assert controller.state().wanted == "stopped"
