"""Rules for every command of `raftq`."""

import re
import shlex

import pytest
from typer.core import TyperGroup
from typer.main import get_command

from raftq_k8s.cli.app import load_application, run
from raftq_k8s.release import release

WITHOUT_JSON = {"agent", "run", "report"}
"""Commands without `--json`, because they run a process or write an archive."""


RAFTQ = get_command(load_application())


def all_commands():
    for name, command in RAFTQ.commands.items():
        if getattr(command, "invoke_without_command", True):
            yield name, command
        yield from ((f"{name} {inner}", each) for inner, each in getattr(command, "commands", {}).items())


def test_every_command_has_examples_in_its_help():
    assert [
        name for name, command in all_commands() if not command.hidden and "[bold]raftq" not in (command.epilog or "")
    ] == []


@pytest.mark.parametrize(
    "example",
    [
        example
        for name, command in all_commands()
        if name not in ("agent", "run")
        for example in re.findall(r"\[bold\](?:kubectl exec raftq-0 -- )?raftq (.*?)\[/\]", command.epilog or "")
    ],
)
def test_examples_in_the_help_are_valid(example):
    """Parse each example without running it."""
    arguments = shlex.split(re.sub(r" [<>] \S+", "", example))
    context = RAFTQ.make_context("raftq", arguments)
    while isinstance(context.command, TyperGroup) and (left := [*context._protected_args, *context.args]):
        name, command, rest = context.command.resolve_command(context, left)
        context = command.make_context(name, rest, parent=context)


def test_every_command_has_json_output():
    answering = [(name, command) for name, command in all_commands() if not command.hidden and name not in WITHOUT_JSON]
    assert [name for name, command in answering if not any("--json" in each.opts for each in command.params)] == []


def test_error_names_the_help_of_the_command(capsys):
    assert run(["data", "gett"]) == 2
    assert run(["members", "remove"]) == 2
    assert run(["status", "--serve", "x"]) == 2
    output = capsys.readouterr().err.splitlines()
    assert [re.findall(r"raftq[a-z ]* --help", line)[-1] for line in output] == [
        "raftq data --help",
        "raftq members remove --help",
        "raftq status --help",
    ]


def test_invalid_server_address_is_a_usage_error(capsys):
    assert run(["data", "get", "--server", "ftp://raftq"]) == 2
    assert "'ftp://raftq'" in capsys.readouterr().err


def test_invalid_json_is_a_usage_error_that_says_how_to_give_text_and_files(capsys):
    assert run(["data", "put", "colour", "blue"]) == 2
    assert "--text" in capsys.readouterr().err
    assert run(["data", "replace", "document.json"]) == 2
    assert "- < FILE" in capsys.readouterr().err


def test_group_without_command_shows_its_help(capsys):
    assert run(["data"]) == 2
    output = capsys.readouterr()
    assert "Usage: raftq data" in output.out
    assert output.err == ""


def test_unreadable_token_file_is_a_usage_error(tmp_path, capsys):
    assert run(["data", "get", "--token-file", str(tmp_path / "none")]) == 2
    assert re.fullmatch(
        f"raftq: .*{re.escape(str(tmp_path))}/none.*No such file or directory.*\n", capsys.readouterr().err
    )


@pytest.mark.parametrize(
    ("arguments", "named", "help_of"),
    [
        (["nope"], "'nope'", "raftq"),
        (["--nope"], "--nope", "raftq"),
        (["demo", "--nope"], "--nope", "raftq demo"),
        (["--server", "http://raftq", "status"], "--server", "raftq"),
        (["demo", "--server", "http://raftq"], "--server", "raftq demo"),
        (["demo", "--kills"], "--kills", "raftq demo"),
        (["data", "get", "--consistency", "strong"], "'--consistency'.*'strong'", "raftq data get"),
        (["demo", "--kills", "-1"], "'--kills'.*-1.*0.*1000", "raftq demo"),
        (["demo", "--nodes", "two"], "'--nodes'.*two.*3.*9", "raftq demo"),
    ],
)
def test_usage_error_is_one_line(capsys, arguments, named, help_of):
    assert run(arguments) == 2
    output = capsys.readouterr()
    assert re.search(named, output.err)
    assert f"{help_of} --help" in output.err
    assert output.err.count("\n") == 1
    assert output.out == ""


@pytest.mark.parametrize(
    "arguments", [["--server", "http://raftq", "status"], ["demo", "--server", "http://raftq"]], ids=["before", "after"]
)
def test_only_an_option_before_the_command_is_called_misplaced(capsys, arguments, snapshot):
    assert run(arguments) == 2
    snapshot(capsys.readouterr().err)


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("--context prod version", ["--context"]),
        ("--release shop version", ["--release"]),
        ("version -n shop", ["--namespace"]),
        ("--context= version", ["--context"]),
        ("--as jane --as-group a --as-group b version", ["--as", "--as-group"]),
        ("--kubeconfig f --cluster c --user u version", ["--kubeconfig", "--cluster", "--user"]),
    ],
)
def test_command_without_cluster_rejects_the_kubeconfig_options_that_were_given(capsys, typed, named):
    assert run(typed.split()) == 2
    output = capsys.readouterr()
    assert re.findall(r"--[a-z-]+", output.err) == [*named, "--help"]
    assert output.out == ""


def test_help_is_shown_without_command(capsys):
    assert run([]) == 0
    output = capsys.readouterr().out
    assert "agent" in output
    assert "bool" not in output


@pytest.mark.parametrize("arguments", [["--version"], ["version"]])
def test_version(capsys, arguments):
    assert run(arguments) == 0
    assert capsys.readouterr().out.strip() == release()
