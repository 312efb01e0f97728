"""How the findings of `raftq doctor` are drawn. Every command in them can be copied as one line."""

import ast
import sys
from functools import cache

import pytest
from rich.text import Text

from raftq_k8s.cli.common.findings import Finding, FindingsReport
from raftq_k8s.cli.common.output import as_text, show
from raftq_k8s.cli.common.suggestions import NO_KUBECONFIG, KubeContext
from raftq_k8s.cli.doctor.installation.issue import quote, with_commands, with_values
from tests.support.paths import REPOSITORY

DOCTOR = REPOSITORY / "src" / "raftq_k8s" / "cli" / "doctor"
BUILDERS = {"kubectl": "kubectl", "kubectl_in": "kubectl", **{each: each for each in ("helm", "raftq", "in_agent")}}
FAR_AWAY = KubeContext("n" * 63, "arn:aws:eks:eu-west-1:1234:cluster/" + "c" * 100, "mail", "/home/me/a (b), c. d")
PATCH = """kubectl --namespace shop patch service headless --patch '{"spec": {"selector": null, "a": 1}}' --dry-run"""


def as_string(node, builder):
    """Return the text of a string in a syntax tree, with a placeholder for everything that is computed."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(as_string(each, builder) for each in parts)
        case _:
            return "rebuild" if builder == "raftq" else "upgrade"  # a word that may follow the program's name


@cache
def advised_commands():
    """Return every command that the source of `raftq doctor` builds, with no options and with very long ones.

    `test_suggestions.py` checks that no command is built in another way.
    """
    calls = [
        (getattr(node.func, "attr", getattr(node.func, "id", "")), node.args)
        for source in DOCTOR.rglob("*.py")
        for node in ast.walk(ast.parse(source.read_text(encoding="utf-8")))
        if isinstance(node, ast.Call)
    ]
    commands = {PATCH}
    for place in (NO_KUBECONFIG, FAR_AWAY):
        for name, args in calls:
            if name in BUILDERS:
                commands.add(getattr(place, BUILDERS[name])(as_string(args[-1], name)))
    assert len(commands) > 60
    return sorted(commands)


@pytest.fixture
def on_terminal(monkeypatch, capsys):
    """Return a function that gives the lines that `raftq doctor` prints on a terminal of some width."""

    def printed(findings, width):
        monkeypatch.setenv("COLUMNS", str(width))
        monkeypatch.setenv("TERM", "xterm")
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        show(FindingsReport(Text("Traffic is unknown"), findings))
        return Text.from_ansi(capsys.readouterr().out).plain.splitlines()

    return printed


@pytest.mark.parametrize("width", [1, 40, 120])
def test_helm_values_can_be_pasted_into_a_values_file(on_terminal, width):
    repository = "registry.example.org/" + "r" * 120
    values = [f"image.repository={repository}", "a.b-b.c=[{name: x}]", 'image.tag="1.10"', "replicaCount=3"]
    lines = on_terminal([Finding.error("image", "wrong", with_values("correct it", values))], width)
    expected = [
        "replicaCount: 3",
        "image:",
        f"  repository: {repository}",
        '  tag: "1.10"',
        "a:",
        "  b-b:",
        "    c: [{name: x}]",
    ]
    assert "\n".join(["", *expected, ""]) in "\n".join(lines)


def findings_with(command):
    return [
        Finding.error("pods", f"the agent says that you should run {command}", f"check the node ({command}); wait"),
        Finding.warning("certificates", "wrong", with_commands("run:", [command])),
    ]


@pytest.mark.parametrize("width", [1, 40, 80, 120, 300])
def test_no_advised_command_is_wrapped_or_cut(on_terminal, width):
    for command in advised_commands():
        lines = on_terminal(findings_with(command), width)
        assert sum(command in line for line in lines) == 3, "\n".join(lines)


def test_no_advised_command_is_wrapped_or_cut_in_a_pipe():
    for command in advised_commands():
        assert as_text(FindingsReport(Text(), findings_with(command))).count(command) == 3, command


def test_text_around_a_command_is_wrapped(on_terminal):
    words = "raftq is a word in this sentence " * 5
    lines = on_terminal([Finding.error("pods", words, f"{words} ({PATCH}); {words}")], 60)
    assert [line.strip() for line in lines if len(line) > 60] == [f"({PATCH});"]
    assert " ".join(lines).split().count("sentence") == 15


def test_command_in_a_long_log_line_is_not_cut():
    for length in range(280, 400, 7):
        quoted = quote(f"{'x' * length} run: {PATCH}. {'y' * 200}")
        assert quoted.endswith("…")
        assert PATCH in quoted or "kubectl" not in quoted
