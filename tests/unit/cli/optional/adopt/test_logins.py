"""The user's own registry logins. `test_image_command.py` covers pull secrets and credential helpers."""

import json
from types import SimpleNamespace

import pytest

from raftq_k8s.cli.optional.adopt.registry import logins
from raftq_k8s.cli.optional.adopt.registry.reference import parse_image


@pytest.mark.parametrize(
    ("system", "variables", "file"),
    [
        ("linux", {}, "run/containers/auth.json"),
        ("linux", {}, ".config/containers/auth.json"),
        ("linux", {"XDG_CONFIG_HOME": "settings"}, "settings/containers/auth.json"),
        ("linux", {"REGISTRY_AUTH_FILE": "chosen.json"}, "chosen.json"),
        ("darwin", {"XDG_CONFIG_HOME": "settings"}, ".config/containers/auth.json"),
    ],
)
async def test_podman_login_is_offered_after_docker_login(system, variables, file, tmp_path, monkeypatch):
    monkeypatch.setattr(logins, "sys", SimpleNamespace(platform=system))
    for name in ("REGISTRY_AUTH_FILE", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)
    for name, path in {"HOME": "", "XDG_RUNTIME_DIR": "run", **variables}.items():
        monkeypatch.setenv(name, str(tmp_path / path))
    for user, path in (("docker", tmp_path / "docker/config.json"), ("podman", tmp_path / file)):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps({"auths": {"docker.io": {"username": user, "password": "secret"}}}))
    found = logins.find_logins(None, [], parse_image("redis").repository)
    assert [login.username async for login in found] == ["docker", "podman"]
