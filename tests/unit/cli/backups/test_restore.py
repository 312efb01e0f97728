"""`raftq data restore` asks before it replaces another cluster's keys, and refuses a damaged or empty backup."""

import asyncio
import io
import json
import sys
from types import SimpleNamespace

import pytest

from raftq_k8s.cli.backups import restore as command
from raftq_k8s.client import Client
from tests.support.cli.backup_files import backup

LARGE = json.dumps({f"é/{-number}": "x" * 100 for number in range(25)}, separators=(",", ":"), ensure_ascii=False)


@pytest.fixture(scope="module")
def node(node):
    """Use another node than other tests do, because an upload raises the cluster version."""
    own = type(node)(node.token_file)
    yield own
    own.stop()


@pytest.fixture(params=["file", "standard input"])
def restore(request, raftq, tmp_path, monkeypatch):
    def run(content, *options):
        if request.param == "file":
            (tmp_path / "backup").write_bytes(content)
            return raftq("data", "restore", str(tmp_path / "backup"), *options)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))
        return raftq("data", "restore", "-", *options)

    monkeypatch.setattr("raftq_k8s.cli.backups.restore.MAX_REQUEST_BYTES", len(LARGE) // 2)
    monkeypatch.setattr("raftq_k8s.client.uploads.PIECE_KEYS", 10)
    raftq("data", "put", "before", "1")
    return run


@pytest.mark.parametrize(("text", "keys"), [('{"b":1.10,"a":2}', 2), ("[]", None), pytest.param(LARGE, 25, id="large")])
def test_document_is_restored_byte_for_byte(raftq, restore, text, keys):
    code, out, _ = restore(backup("lost", 70, text.encode()), "--json", "--yes")
    revision = json.loads(raftq("data", "get", "--json")[1])["revision"]
    assert code == 0
    assert json.loads(out) == {"revision": revision, "keys": keys, "backup": {"cluster": "lost", "revision": 70}}
    assert raftq("data", "get")[1] == text + "\n"


def test_progress_and_origin_are_shown(restore):
    _, out, progress = restore(backup("c0ffee", 987654, LARGE.encode()), "--yes")
    assert {"c0ffee", "987654", "25"} <= set(out.replace(";", "").split())
    assert 5 <= progress.count(" 25\n") <= 10


@pytest.mark.parametrize(
    "content",
    [
        b"",
        backup()[:-1],
        backup(text=LARGE.encode())[:-1],
        backup().replace(b"sold", b"free"),
        backup() + b"x",
        backup(text=b"{}"),
        b'{"a":1}',
    ],
    ids=["no bytes", "truncated", "large and truncated", "altered", "extended", "empty", "JSON"],
)
def test_bad_backup_changes_nothing(raftq, restore, content):
    before = raftq("data", "get", "--json")
    assert restore(content)[:2] == (1, "")
    assert raftq("data", "get", "--json") == before


@pytest.mark.parametrize("text", ['{"a":1}', LARGE], ids=["small", "large"])
def test_unmet_condition_changes_nothing(raftq, restore, text):
    assert restore(backup(text=text.encode()), "--if-revision", "1", "--yes")[:2] == (1, "")
    assert raftq("data", "get")[1] == '{"before":1}\n'


@pytest.fixture
def cluster(node):
    return asyncio.run(Client(node.url).status()).cluster


@pytest.mark.parametrize("present", ['{"a":1,"b":2}', "[]", "0"])
def test_data_of_another_cluster_is_kept_without_a_terminal(raftq, restore, cluster, present):
    raftq("data", "replace", present)
    code, out, error = restore(backup("staging"))
    assert (code, out, raftq("data", "get")[1]) == (2, "", present + "\n")
    assert all(each in error for each in ("staging, with 1 key", cluster, "--yes"))
    assert (f"{cluster}, with 2 keys" in error) == present.startswith("{")


def test_piped_backup_is_named_as_the_reason_for_not_asking(raftq, monkeypatch):
    raftq("data", "put", "before", "1")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(backup("staging"))))
    code, _, error = raftq("data", "restore", "-")
    assert (code, "terminal" in error, "--yes" in error) == (2, False, True)


@pytest.mark.parametrize(("answer", "code", "keys"), [("yes", 0, ["seat"]), ("no", 1, ["before"]), ("", 1, ["before"])])
def test_terminal_is_asked_on_standard_error(raftq, cluster, tmp_path, monkeypatch, answer, code, keys):
    raftq("data", "put", "before", "1")
    (tmp_path / "backup").write_bytes(backup("staging"))
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: answer))
    exit_code, out, error = raftq("data", "restore", str(tmp_path / "backup"), "--json")
    assert (exit_code, list(json.loads(raftq("data", "get")[1]))) == (code, keys)
    assert json.loads(out)["keys"] == 1 if code == 0 else out == ""
    assert error.index("staging") < error.index(cluster) < error.index("Type yes")


@pytest.mark.parametrize("text", ['{"a":1}', LARGE], ids=["small", "large"])
@pytest.mark.parametrize("target", ["empty", "same"])
def test_empty_or_same_cluster_needs_no_confirmation(raftq, restore, cluster, target, text):
    if target == "empty":
        raftq("data", "replace", "{}")
    assert restore(backup(cluster if target == "same" else "lost", text=text.encode()))[0] == 0
    assert raftq("data", "get")[1] == text + "\n"


@pytest.mark.parametrize("text", ['{"a":1}', LARGE], ids=["small", "large"])
@pytest.mark.parametrize("options", [[], ["--yes"]], ids=["unconfirmed", "confirmed"])
def test_late_write_to_an_empty_cluster_is_replaced_only_if_confirmed(raftq, restore, monkeypatch, options, text):
    replace = command._replace

    async def write_first(client, *arguments):
        await client.put("late", 1)
        return await replace(client, *arguments)

    raftq("data", "replace", "{}")
    monkeypatch.setattr(command, "_replace", write_first)
    code = restore(backup("lost", text=text.encode()), *options)[0]
    assert (code, raftq("data", "get")[1].strip()) == ((0, text) if options else (1, '{"late":1}'))


def test_refusal_of_an_empty_backup_names_the_command_that_empties(restore):
    assert "raftq data replace '{}'" in restore(backup(text=b"{}"))[2]


@pytest.mark.parametrize("stdin", [None, SimpleNamespace(isatty=lambda: True)], ids=["closed", "terminal"])
def test_standard_input_without_a_pipe_is_a_usage_error(raftq, monkeypatch, stdin):
    monkeypatch.setattr(sys, "stdin", stdin)
    assert raftq("data", "restore", "-")[:2] == (2, "")


def test_failed_download_is_told_from_a_damaged_backup(restore):
    assert "0 bytes" in restore(b"")[2]


@pytest.mark.parametrize("name", ["missing", "."])
def test_unreadable_file_is_a_usage_error(raftq, tmp_path, name):
    assert raftq("data", "restore", str(tmp_path / name))[:2] == (2, "")


@pytest.mark.parametrize(("text", "warns"), [("{}", True), ('{"a":1}', False), ("[]", False)])
def test_export_warns_only_of_an_empty_document(raftq, tmp_path, text, warns):
    (tmp_path / "backup").write_bytes(backup(text=text.encode()))
    code, out, warning = raftq("snapshot", "show", str(tmp_path / "backup"), "--document")
    assert (code, out, bool(warning)) == (0, text + "\n", warns)
