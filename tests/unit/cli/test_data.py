import io
import json
import sys

import pytest


def set_stdin(monkeypatch, text):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text)))


def test_put_get_delete(raftq, snapshot):
    assert raftq("data", "put", "colour", '"blue"')[0] == 0
    assert raftq("data", "get", "colour") == (0, '"blue"\n', "")
    assert raftq("data", "get", "colour", "--text")[1] == "blue\n"
    assert raftq("data", "delete", "colour")[0] == 0
    for command in ("get", "delete"):
        code, out, err = raftq("data", command, "colour")
        assert (code, out, "colour" in err) == (1, "", True)
        snapshot(err)


def test_value_is_stored_unchanged(raftq, monkeypatch):
    value = b'{"digits": 1.000000000000000000000000001, "list": [1,  2]}'
    set_stdin(monkeypatch, value)
    assert raftq("data", "put", "exact", "-")[0] == 0
    assert raftq("data", "get", "exact")[1].encode() == value + b"\n"


def test_failed_condition_is_exit_code_1(raftq):
    code, out, _ = raftq("data", "put", "owner", "me", "--text", "--if-revision", "0", "--json")
    assert (code, json.loads(out)["existed"]) == (0, False)
    code, _, err = raftq("data", "put", "owner", "you", "--text", "--if-revision", "0")
    assert (code, len(err.splitlines())) == (1, 1)
    assert raftq("data", "put", "nobody", "1", "--if-present")[0] == 1
    assert raftq("data", "delete", "owner", "--if-revision", "1")[0] == 1
    assert raftq("data", "put", "owner", "1", "--if-present", "--if-revision", "1")[0] == 2


def test_transaction_applies_all_or_nothing(raftq):
    transaction = {"if": [{"key": "owner", "exists": False}], "do": [{"put": "owner", "value": "you"}]}
    code, out, _ = raftq("data", "txn", json.dumps(transaction), "--json")
    assert (code, json.loads(out)["existed"]) == (0, [False])
    code, _, err = raftq("data", "txn", json.dumps(transaction))
    assert (code, "'owner'" in err) == (1, True)
    assert raftq("data", "txn", "{}")[0] == 1
    assert raftq("data", "txn", "{")[0] == 2


def test_patch_changes_several_keys(raftq):
    raftq("data", "replace", '{"a": 1, "b": 2, "c/d": 3}')
    raftq("data", "patch", '{"a": null, "c/e": [4]}')
    assert json.loads(raftq("data", "get")[1]) == {"b": 2, "c/d": 3, "c/e": [4]}
    printed = json.loads(raftq("data", "get", "--prefix", "c/", "--json")[1])
    assert {key: at["value"] for key, at in printed["keys"].items()} == {"c/d": 3, "c/e": [4]}
    assert [line.split()[0] for line in raftq("data", "get", "--prefix", "c/")[1].splitlines()] == ["c/d", "c/e"]
    assert json.loads(raftq("data", "get", "c/d", "--json")[1])["value"] == 3


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("patch", b"null\n"),
        ("patch", b"[]"),
        ("patch", b""),
        ("replace", b"\n"),
        ("txn", b'{"do": [{"patch": null}]}'),
        ("txn", b'{"if": [{"key": "a", "exists": false}], "if": [], "do": [{"delete": "a"}]}'),
    ],
)
def test_input_that_would_lose_data_is_a_usage_error(raftq, monkeypatch, command, text):
    raftq("data", "put", "a", "1")
    set_stdin(monkeypatch, text)
    code, _, err = raftq("data", command, "-")
    assert (code, len(err.splitlines())) == (2, 1)
    assert json.loads(raftq("data", "get")[1]) == {"a": 1}


@pytest.mark.parametrize("key", ["", "\udcff"])
def test_invalid_key_is_a_usage_error(raftq, key):
    for command in ("get",), ("put", "1"), ("delete",):
        code, _, err = raftq("data", command[0], key, *command[1:])
        assert (code, len(err.splitlines())) == (2, 1)


def test_string_that_is_not_unicode_is_a_usage_error(raftq, snapshot):
    code, _, err = raftq("data", "put", "colour", "\udcff", "--text")
    assert code == 2
    snapshot(err)


def test_control_characters_in_keys_are_escaped(raftq):
    raftq("data", "put", "locks/\x1b[31m", "1")
    assert "\x1b" not in raftq("data", "get", "--prefix", "locks/")[1]
    assert "\x1b" not in raftq("data", "get", "locks/\x1b[32m")[2]


@pytest.mark.parametrize(
    ("options", "table", "as_json"),
    [
        ("", "abcd", "cadb"),
        ("--limit 2", "ca", "ca"),
        ("--order name --limit 2", "ab", "ab"),
        ("--order name --after k/b", "cd", "cd"),
        ("--order -name --after k/d --limit 2", "cb", "cb"),
    ],
)
def test_listing_has_pages(raftq, monkeypatch, options, table, as_json):
    monkeypatch.setattr("raftq_k8s.client.listings._PIECE_BYTES", 40)  # two keys
    raftq("data", "replace", '{"k/c": 1, "k/a": 2, "k/d": 3, "k/b": 4, "l": 5}')
    command = "data", "get", "--prefix", "k/", *options.split()
    assert [line.split()[0] for line in raftq(*command)[1].splitlines()] == [f"k/{name}" for name in table]
    assert list(json.loads(raftq(*command, "--json")[1])["keys"]) == [f"k/{name}" for name in as_json]


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("a --prefix b", "not both"),
        ("--limit 0", "--prefix"),
        ("a --order name", "--prefix"),
        ("--prefix a --after b", "order"),
        ("--prefix a --order size", "-name"),
    ],
)
def test_options_that_would_be_ignored_are_refused(raftq, options, cause):
    code, out, err = raftq("data", "get", *options.split())
    assert (code, out, cause in err) == (2, "", True)


@pytest.mark.parametrize("value", ["-5", "-0.5", "-1e-3"])
def test_negative_number_is_a_value(raftq, value):
    assert raftq("data", "put", "offset", value, "--if-revision", "0")[0] == 0
    assert raftq("data", "get", "offset")[1] == f"{value}\n"


def test_unknown_option_is_no_value(raftq):
    assert raftq("data", "put", "offset", "--txet")[0] == 2
    assert raftq("data", "put", "offset", "-5", "--txet")[0] == 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_file_saved_on_windows(raftq, monkeypatch, encoding):
    set_stdin(monkeypatch, '{"a":  1}\r\n'.encode(encoding))
    assert raftq("data", "put", "config", "-")[0] == 0
    assert raftq("data", "get", "config")[1] == '{"a":  1}\n'
