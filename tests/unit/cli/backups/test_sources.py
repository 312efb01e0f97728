"""A damaged download is never saved, `raftq snapshot save` keeps a better backup, and a damaged one is not restored."""

import asyncio
import json
import os
import random
import subprocess
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from raftq_k8s import NoLeader, Raftq
from raftq_k8s.api.data_gate import DataGate
from raftq_k8s.api.problems import Problem
from raftq_k8s.cli.app import run
from raftq_k8s.client import Client
from tests.support import processes
from tests.support.agents.forked_shell_command import forked_raftq
from tests.support.agents.shared_agents import forked_agents  # noqa: F401
from tests.support.cli.backup_files import FAR_AHEAD, alter_downloads, backup, document, files


@pytest.fixture
def clusters(node):
    return {"same": asyncio.run(Client(node.url).status()).cluster, "other": "other"}


@pytest.fixture
def lose_leader(monkeypatch):
    return lambda: monkeypatch.setattr(Raftq, "read", AsyncMock(side_effect=NoLeader))


@pytest.mark.parametrize(("cluster", "index", "current"), [("same", FAR_AHEAD, '{"a":1}'), ("other", 1, "{}")])
def test_better_backup_is_kept(raftq, clusters, tmp_path, cluster, index, current):
    better = backup(clusters[cluster], index)
    (tmp_path / "backup").write_bytes(better)
    raftq("data", "replace", current)
    code, out, error = raftq("snapshot", "save", str(tmp_path / "backup"), "--force")
    assert (code, out) == (1, "")
    assert str(tmp_path / "backup") in error
    assert files(tmp_path) == {"backup": better}


@pytest.mark.parametrize(
    ("cluster", "index", "length", "current"),
    [
        pytest.param("same", 1, None, "{}", id="emptied-on-purpose"),
        pytest.param("other", FAR_AHEAD, None, '{"a":1}', id="restored-into-a-new-cluster"),
        pytest.param("other", FAR_AHEAD, None, "42", id="not-an-object"),
        pytest.param("same", FAR_AHEAD, -3, "{}", id="newer-but-truncated"),
        pytest.param("other", 1, -3, "{}", id="other-but-truncated"),
        pytest.param("other", 1, 0, "{}", id="empty-file"),
    ],
)
def test_any_other_file_is_replaced(raftq, clusters, tmp_path, cluster, index, length, current):
    file = tmp_path / "backup"
    file.write_bytes(backup(clusters[cluster], index)[:length])
    raftq("data", "replace", current)
    assert raftq("snapshot", "save", str(file), "--force")[0] == 0
    assert document(file) == current


@pytest.mark.parametrize("response", [b"", b"<html>Sign in</html>"])
def test_response_that_is_no_backup_replaces_none(raftq, tmp_path, monkeypatch, response):
    (tmp_path / "backup").write_bytes(backup())
    alter_downloads(monkeypatch, lambda _: response)
    assert raftq("snapshot", "save", str(tmp_path / "backup"), "--force")[0] == 1
    assert files(tmp_path) == {"backup": backup()}


def cut(content: bytes, chance: random.Random) -> bytes:
    return content[: chance.randrange(len(content))]


def change_one_byte(content: bytes, chance: random.Random) -> bytes:
    changed = bytearray(content)
    changed[chance.randrange(content.index(b"\n") + 1, len(content))] ^= chance.randrange(1, 256)
    return bytes(changed)


@pytest.mark.slow
@pytest.mark.parametrize(("damage", "rounds"), [(cut, 200), (change_one_byte, 20)])
@pytest.mark.parametrize("command", ["save", "backup"])
def test_damaged_download_fails_and_changes_no_file(raftq, tmp_path, monkeypatch, command, damage, rounds):
    """`test_offline_recovery.py` gives the verifier every position of a smaller backup."""
    raftq("data", "replace", json.dumps({f"key/{number}": "x" * 1000 for number in range(40)}))
    existing = json.loads(raftq("snapshot", "backup", str(tmp_path), "--json")[1])["file"]
    raftq("data", "put", "newer", "1")
    targets = {"save": [(existing, "--force"), (str(tmp_path / "new"),)], "backup": [(str(tmp_path), "--keep", "1")]}
    before = files(tmp_path)
    chance = random.Random(1)
    alter_downloads(monkeypatch, lambda content: damage(content, chance))
    for _ in range(rounds):
        code, out, error = raftq("snapshot", command, *chance.choice(targets[command]))
        assert (code, out, error.count("\n")) == (1, "", 1)
        assert files(tmp_path) == before


@pytest.mark.parametrize("target", ["-", os.devnull])
def test_damaged_download_fails_where_no_file_is_written(node, monkeypatch, capfdbinary, target):
    alter_downloads(monkeypatch, lambda content: content[:-1])
    assert run(["snapshot", "save", target, "--force", "--server", node.url]) == 1
    assert capfdbinary.readouterr().err


def test_unconfirmed_backup_replaces_an_older_one(raftq, clusters, lose_leader, tmp_path):
    file = tmp_path / "backup"
    file.write_bytes(backup(clusters["same"], 1))
    lose_leader()
    assert raftq("snapshot", "save", str(file), "--force")[0] == 3
    assert document(file) == "{}"


def test_unconfirmed_backup_replaces_none_of_another_cluster(raftq, lose_leader, tmp_path):
    (tmp_path / "backup").write_bytes(backup("replacement"))
    raftq("data", "put", "old", "1")
    lose_leader()
    assert raftq("snapshot", "save", str(tmp_path / "backup"), "--force")[0] == 1
    assert files(tmp_path) == {"backup": backup("replacement")}


@pytest.mark.parametrize("is_confirmed_by_another", [False, True])
def test_member_that_serves_no_data_gives_only_an_unconfirmed_backup(
    raftq, tmp_path, monkeypatch, is_confirmed_by_another
):
    """Behind a Service, a healthy member can respond to the first requests."""
    raftq("data", "put", "a", "1")
    refusal = Problem(503, "document-differs", "Document differs", "it differs")

    def check(_):
        if is_confirmed_by_another and next(confirmations, False):
            return
        raise refusal

    confirmations = iter([True, True])
    monkeypatch.setattr(DataGate, "check", check)
    assert raftq("snapshot", "save", str(tmp_path / "saved"))[0] == 3
    assert document(tmp_path / "saved") == '{"a":1}'
    confirmations = iter([True, True])
    assert raftq("snapshot", "backup", str(tmp_path))[0] == 3
    assert list(files(tmp_path)) == ["saved"]


def test_backup_comes_from_the_first_member_that_has_caught_up(raftq, node, closed_address, tmp_path, monkeypatch):
    isolated = type(node)(node.token_file)
    try:
        monkeypatch.setattr(isolated._node, "read", AsyncMock(side_effect=NoLeader))
        monkeypatch.setenv("RAFTQ_SERVER", f"{isolated.url} {closed_address} {node.url}")
        raftq("data", "put", "a", "1", "--server", node.url)
        code, out, error = raftq("snapshot", "save", str(tmp_path / "backup"), "--json")
    finally:
        isolated.stop()
    assert (code, json.loads(out)["caught_up"], error) == (0, True, "")
    assert document(tmp_path / "backup") == '{"a":1}'


def test_unconfirmed_backup_comes_from_the_member_that_has_applied_the_most(
    raftq, node, closed_address, lose_leader, tmp_path, monkeypatch
):
    behind = type(node)(node.token_file)
    try:
        for value in "123":
            raftq("data", "put", "a", value)
        lose_leader()
        monkeypatch.setenv("RAFTQ_SERVER", f"{behind.url} {closed_address} {node.url}")
        assert raftq("snapshot", "save", str(tmp_path / "backup"))[0] == 3
    finally:
        behind.stop()
    assert document(tmp_path / "backup") == '{"a":3}'


def shell(script: str, folder: Path, **variables: str) -> int:
    async def run_script() -> int:
        async with forked_raftq() as raftq:
            process = await processes.create_subprocess_exec(
                "sh", "-euc", raftq + script, cwd=folder, env=os.environ | variables, stdin=subprocess.DEVNULL
            )
            return await process.wait()

    return asyncio.run(run_script())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "code", "result"),
    [(backup(), 0, {"seat": "sold"}), (backup()[:-3], 2, {"a": 1}), (backup().replace(b"sold", b"free"), 2, {"a": 1})],
    ids=["valid", "truncated", "damaged"],
)
def test_only_a_valid_backup_is_restored(raftq, tmp_path, content, code, result):
    (tmp_path / "backup").write_bytes(content)
    raftq("data", "put", "a", "1")
    assert shell("raftq snapshot show backup --document | raftq data replace -", tmp_path) == code
    assert json.loads(raftq("data", "get")[1]) == result
