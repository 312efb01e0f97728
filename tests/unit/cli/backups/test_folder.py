"""`raftq snapshot backup` names only a verified and confirmed backup, which displaces only its cluster's older ones."""

import asyncio
import errno
import json
import os
import re
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import yaml

from raftq_k8s import NoLeader, Raftq
from raftq_k8s.api.problems import no_leader
from raftq_k8s.cli.backups import sources as backups
from raftq_k8s.cli.backups.folder import BackupFile, BackupFolder, displaced
from raftq_k8s.client import Client
from raftq_k8s.client.errors import Unauthorized, Unavailable, Unreachable
from tests.support.cli.backup_files import FAR_AHEAD, backup, document, files
from tests.support.paths import REPOSITORY


@pytest.fixture
def cluster(node):
    return asyncio.run(Client(node.url).status()).cluster


@pytest.fixture
def back_up(raftq, tmp_path):
    """Return a function that runs the command successfully, and returns its JSON."""

    def run(keep, *options):
        code, out, error = raftq("snapshot", "backup", str(tmp_path), "--keep", str(keep), "--json", *options)
        assert code == 0, error
        return json.loads(out)

    return run


def add(folder: Path, *contents: bytes, year: int = 2020) -> list[str]:
    """Write files under the names that the CronJob of 0.9.0 gives on consecutive days, and return those names."""
    names = [f"backup-{year}-01-0{day + 1}T030000Z.raftq" for day in range(len(contents))]
    for name, content in zip(names, contents, strict=True):
        (folder / name).write_bytes(content)
    return names


def name_of(result: dict[str, str]) -> str:
    return Path(result["file"]).name


@pytest.mark.parametrize(("keep", "names"), [(1, "abc"), (2, "ab"), (3, "b"), (4, ""), (9, "")])
def test_backup_displaces_only_older_ones_of_its_cluster(keep, names):
    verified = BackupFile(5, "d", "shop")
    older = [BackupFile(2, "a", "shop"), BackupFile(1, "b", "shop"), BackupFile(5, "c", "shop")]
    untouched = [verified, BackupFile(5, "e", "shop"), BackupFile(6, "0", "shop"), BackupFile(1, "1", "lost")]
    assert {each.name for each in displaced(untouched + older, verified, keep)} == set(names)


def test_names_sort_by_time_and_are_valid_on_smb(tmp_path):
    folder = BackupFolder(tmp_path, "a/b:c", 1)
    assert [folder.new_path(datetime(2026, 12, 31, 3, 0, 0, each, UTC)).name for each in (9_000, 10_000)] == [
        "backup-a_b_c-2026-12-31T030000.009Z.raftq",
        "backup-a_b_c-2026-12-31T030000.010Z.raftq",
    ]


def test_manifest_saves_a_backup(raftq, cluster, tmp_path):
    _, cronjob = yaml.safe_load_all((REPOSITORY / "deploy/backup/cronjob.yaml").read_text())
    [container] = cronjob["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    [mount] = [each for each in container["volumeMounts"] if each["name"] == "backups"]
    assert raftq(*(str(tmp_path) if each == mount["mountPath"] else each for each in container["command"][1:]))[0] == 0
    [file] = tmp_path.iterdir()
    assert re.fullmatch(rf"backup-{cluster}-.*Z\.raftq", file.name)
    assert document(file) == "{}"


def test_backup_without_the_token_says_how_to_pass_it(raftq, node, tmp_path):
    command = ("snapshot", "backup", str(tmp_path), "--server", node.guarded_url)
    code, _, error = raftq(*command)
    assert (code, "--token-file" in error) == (1, True)
    assert raftq(*command, "--token-file", str(node.token_file))[0] == 0


def test_newest_backups_are_kept(back_up, cluster, tmp_path):
    earlier = add(tmp_path, backup(cluster, 1))
    results = [back_up(2) for _ in range(3)]
    assert sorted(files(tmp_path)) == [name_of(each) for each in results[1:]]
    assert [each["deleted"] for each in results] == [[], [str(tmp_path / earlier[0])], [results[0]["file"]]]


def test_backups_of_a_lost_cluster_and_of_a_second_installation_survive_ten_runs(raftq, node, back_up, tmp_path):
    add(tmp_path, backup("lost-earlier", 1), backup("lost-earlier", 2))
    lost = type(node)(node.token_file)
    second = type(node)(node.token_file)
    try:
        for other in (lost, second, lost, second):
            raftq("data", "put", "seat", "1", "--server", other.url)
            back_up(2, "--server", other.url)
    finally:
        lost.stop()
        second.stop()
    before = files(tmp_path)
    for number in range(10):
        raftq("data", "put", "seat", str(number))
        result = back_up(1)
    after = files(tmp_path)
    del after[name_of(result)]
    assert (len(after), after) == (6, before)
    assert list(result["other_clusters"].values()) == [2, 2, 2]
    assert "lost-earlier" in raftq("snapshot", "backup", str(tmp_path))[1]


def test_other_files_are_left_alone(back_up, cluster, tmp_path):
    add(tmp_path, b"no first line")
    for name in ("backup-by-hand.raftq", "backup-2020-02-01T030000Z.raftq.copy", ".notes.1.incomplete"):
        (tmp_path / name).write_bytes(backup(cluster, 1))
        os.utime(tmp_path / name, (0, 0))
    (tmp_path / "backup-2020-03-01T030000Z.raftq").symlink_to("backup-by-hand.raftq")
    before = files(tmp_path)
    new = name_of(back_up(1))
    assert files(tmp_path).keys() == {*before, new}


def test_only_old_leftovers_of_killed_runs_are_deleted(back_up, tmp_path):
    killed, running = (tmp_path / f".backup-a-2020-01-01T030000.000Z.raftq.{each}.incomplete" for each in "xy")
    killed.touch()
    running.touch()
    os.utime(killed, (0, 0))
    new = name_of(back_up(1))
    assert files(tmp_path).keys() == {running.name, new}


def test_revision_decides_what_is_older_after_the_clock_has_jumped_back(back_up, cluster, tmp_path):
    add(tmp_path, backup(cluster, 1), year=2999)
    new = name_of(back_up(1))
    assert files(tmp_path).keys() == {new}


def test_backups_with_later_revisions_neither_displace_nor_are_displaced(back_up, cluster, tmp_path):
    ahead = add(tmp_path, backup(cluster, FAR_AHEAD), backup(cluster, FAR_AHEAD + 1))
    new = name_of(back_up(1))
    assert files(tmp_path).keys() == {*ahead, new}


def test_overlapping_runs_with_the_same_revision_leave_a_backup(tmp_path):
    first, second = add(tmp_path, backup("shop", 5), backup("shop", 5))
    runs = {name: BackupFolder(tmp_path, "shop", 1) for name in (first, second)}
    for folder in runs.values():
        folder.make_room(4)
    for name, folder in runs.items():
        folder.prune(BackupFile(5, name, "shop"))
    assert files(tmp_path).keys() == {second}


def test_damaged_backup_does_not_count(back_up, cluster, tmp_path):
    valid, _ = add(tmp_path, backup(cluster, 1), backup(cluster, 2)[:-1])
    back_up(2)
    assert valid in files(tmp_path)


def test_damaged_backup_does_not_displace_the_only_valid_one(raftq, cluster, tmp_path, monkeypatch):
    add(tmp_path, backup(cluster, 1), backup(cluster, 2)[:-1])
    before = files(tmp_path)
    monkeypatch.setattr(backups, "download", AsyncMock(side_effect=OSError(errno.EIO, "broken")))
    assert raftq("snapshot", "backup", str(tmp_path), "--keep", "1")[0] == 1
    assert files(tmp_path) == before


def test_full_volume_is_pruned_first_and_the_error_names_other_clusters(raftq, cluster, tmp_path, monkeypatch):
    _, *kept = add(tmp_path, backup(cluster, 1), backup(cluster, 2), backup("lost-earlier", 1))
    monkeypatch.setattr(backups, "download", AsyncMock(side_effect=OSError(errno.ENOSPC, "full")))
    code, _, error = raftq("snapshot", "backup", str(tmp_path), "--keep", "1")
    assert (code, sorted(files(tmp_path))) == (1, kept)
    assert "lost-earlier" in error.splitlines()[-1]


def test_nothing_is_saved_or_deleted_without_a_leader(raftq, cluster, tmp_path, monkeypatch):
    names = add(tmp_path, backup(cluster, 1), backup(cluster, 2))
    monkeypatch.setattr(Raftq, "read", AsyncMock(side_effect=NoLeader))
    assert raftq("snapshot", "backup", str(tmp_path), "--keep", "1")[0] == 3
    assert sorted(files(tmp_path)) == names


@pytest.fixture
def choose_source(monkeypatch):
    """Return a mock of one attempt to find a source. The clock advances by 30 s before each attempt."""
    monkeypatch.setattr(backups, "monotonic", count(step=30).__next__)
    monkeypatch.setattr(backups, "_RETRY_S", 0)
    monkeypatch.setattr(backups, "choose_source", AsyncMock())
    return backups.choose_source


def test_backup_waits_for_the_agents_and_their_leader(back_up, node, choose_source, tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTQ_BACKUP_WAIT", "150")
    starting = [Unreachable("no address"), Unavailable("starting"), backups.Source(node.url, None)]
    choose_source.side_effect = [*starting, backups.Source(node.url, 0)]
    new = name_of(back_up(1))
    assert files(tmp_path).keys() == {new}


@pytest.mark.parametrize(
    ("options", "error", "code", "attempts"),
    [([], Unreachable, 3, 1), (["--wait=150"], Unreachable, 3, 5), (["--wait=150"], Unauthorized, 1, 1)],
)
def test_wait_ends_at_its_deadline_or_at_a_rejection(raftq, choose_source, tmp_path, options, error, code, attempts):
    choose_source.side_effect = error("the cause")
    exit_code, _, output = raftq("snapshot", "backup", str(tmp_path), *options)
    assert (exit_code, choose_source.await_count, files(tmp_path)) == (code, attempts, {})
    assert "the cause" in output.splitlines()[-1]


@pytest.mark.parametrize(
    ("function", "mock"),
    [
        ("api.cluster.wait_until_current", AsyncMock(side_effect=no_leader("it lags"))),
        ("cli.backups.sources.cluster_of", AsyncMock(return_value="other")),
    ],
)
def test_backup_that_differs_from_the_confirmation_gets_no_name(raftq, tmp_path, monkeypatch, function, mock):
    """Behind a Service, each request can reach another member."""
    monkeypatch.setattr(f"raftq_k8s.{function}", mock)
    assert raftq("snapshot", "backup", str(tmp_path))[0] == 3
    assert files(tmp_path) == {}


def test_error_names_the_user_that_cannot_write(raftq, tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.mkstemp", Mock(side_effect=PermissionError(errno.EACCES, "denied")))
    code, _, error = raftq("snapshot", "backup", str(tmp_path))
    assert code == 1
    assert f" {os.geteuid()} " in error


def test_file_that_cannot_be_deleted_does_not_prevent_a_backup(back_up, cluster, tmp_path, monkeypatch):
    names = add(tmp_path, backup(cluster, 1), backup(cluster, 2))
    unlink = Path.unlink

    def refuse(path, **options):
        if path.name in names:
            raise PermissionError(errno.EPERM, "denied")
        unlink(path, **options)

    monkeypatch.setattr(Path, "unlink", refuse)
    result = back_up(1)
    assert (result["deleted"], files(tmp_path).keys()) == ([], {*names, name_of(result)})


@pytest.mark.parametrize(("folder", "keep", "code"), [(".", "0", 2), ("missing", "1", 1)])
def test_invalid_arguments_change_nothing(raftq, tmp_path, folder, keep, code):
    assert raftq("snapshot", "backup", str(tmp_path / folder), "--keep", keep)[0] == code
    assert files(tmp_path) == {}
