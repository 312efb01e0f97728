"""The help of every command, as a user sees it at 80 columns."""

import re
import shlex
from contextlib import suppress

import pytest
from typer.main import get_command

from raftq_k8s.cli.app import load_application, run
from raftq_k8s.cli.common.output import Panel
from raftq_k8s.cli.early_parser import CLUSTER_OPTIONS
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.optional.adopt.snapshot import connect
from raftq_k8s.cli.optional.adopt.workflow import run_workflow
from raftq_k8s.config.loader import build_parser
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.wrapper import command as wrapper


def walk(command, path="raftq"):
    yield path, command
    for name, each in getattr(command, "commands", {}).items():
        if not each.hidden:
            yield from walk(each, f"{path} {name}")


COMMANDS = dict(walk(get_command(load_application())))
PARSER_SYNTAX = re.compile(r"<\w[^ ]*>|[<>]=|\[(default|env var|required|bold|/\])|\{[A-Z]|\[\[|\.\.\.|\bNone\b|\\\[")


@pytest.fixture
def help_of(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")

    def read(path):
        assert run([*path.split()[1:], "--help"]) == 0
        return capsys.readouterr().out

    return read


def section(page, heading):
    return page.partition(f"\n{heading}:\n")[2].partition("\n\n")[0]


@pytest.mark.parametrize("path", COMMANDS)
def test_help_is_complete_and_readable_at_80_columns(help_of, path):
    page, command = help_of(path), COMMANDS[path]
    assert max(map(len, page.splitlines())) <= 80
    assert max(len(indent) for indent in re.findall(r"^ *", page, re.MULTILINE)) <= 30, "descriptions are squeezed"
    assert not PARSER_SYNTAX.search(page)
    words = " ".join(page.split())
    for each in command.params:
        if not each.hidden:
            assert each.help in words
            assert all(name in words for name in each.opts if name.startswith("-"))
    for name in getattr(command, "commands", {}):
        assert (f"\n  {name} " in page) == (f"{path} {name}" in COMMANDS)


def test_help_of_the_commands_that_bypass_typer_is_readable_at_80_columns(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    assert wrapper.main(["--help"]) == 0
    page = capsys.readouterr().out + build_parser().format_help()
    assert max(map(len, page.splitlines())) <= 80
    assert not PARSER_SYNTAX.search(page)
    assert not re.search(r"\[[\d/]", page), "a default is given in brackets"


@pytest.mark.parametrize("path", COMMANDS)
def test_shell_reads_a_wrapped_example_as_the_original(help_of, path):
    def shell_words(text):
        return [" ".join(word.split()) for word in shlex.split(text.replace("\\\n", ""), comments=True)]

    examples = re.findall(r"\[bold\](.*?)\[/\]", COMMANDS[path].epilog or "")
    shown = re.split(r"\n  (?=\S)", "\n" + section(help_of(path), "Examples"))
    assert list(filter(None, map(shell_words, shown))) == list(map(shell_words, examples))
    for example in shown:  # an unquoted line break would end the command
        assert "\n" not in re.sub(r"'[^']*'|\\\n", "", example.strip())


@pytest.mark.parametrize(
    ("path", "option", "facts"),
    [
        ("raftq proxy", "--port", ["1 to 65535", "required"]),
        ("raftq proxy", "--wait", ["0 to 3600", "default is 10."]),
        ("raftq status", "--server", ["http://127.0.0.1:7480", "RAFTQ_SERVER"]),
        ("raftq status", "--token-file", ["RAFTQ_ADMIN_TOKEN_FILE or RAFTQ_TOKEN_FILE"]),
        ("raftq data get", "--consistency", ["default is linearizable."]),
    ],
)
def test_ranges_defaults_and_variables_are_given_in_words(help_of, path, option, facts):
    description = " ".join(help_of(path).partition(f"\n  {option} ")[2].partition("\n  -")[0].split())
    assert [fact for fact in facts if fact not in description] == []


def test_help_leads_to_the_main_use(help_of):
    page = help_of("raftq")
    first, *_, last = (re.findall(r"^  (\w+)", section(page, panel), re.MULTILINE) for panel in Panel)
    assert re.findall(r"^(\S.*):$", page, re.MULTILINE)[: len(Panel)] == list(Panel)
    assert first == ["status", "doctor", "history", "transfer"]
    assert {*last} == {"services", "leases", "bench", "elections", "adopt", "run"}
    assert re.findall(r"^  (\w+)", section(page, Panel.STATE), re.MULTILINE) == ["data", "snapshot"]
    assert "singleton" not in page.partition(Panel.OPTIONAL)[0]
    assert page.splitlines()[-1].strip() == "raftq demo --routing"


OPERANDS = {
    "raftq adopt": "shop/jobs",
    "raftq bench": "--server ftp://rejected",
    "raftq certs": "pki --days 0",
    "raftq rebuild": "missing --yes",
    "raftq salvage": "folder --yes",
    "raftq services create": "web",
    "raftq services move": "shop/web",
    "raftq elections move": "shop/jobs",
    "raftq elections release": "shop/jobs",
    "raftq snapshot show": "missing",
    "raftq snapshot restore": "missing --data volume --name raftq-0",
}
"""What some commands need to reach the point at which they would use the kubeconfig, and to end soon afterwards."""


@pytest.mark.parametrize("path", [path for path, each in COMMANDS.items() if not getattr(each, "no_args_is_help", 0)])
def test_help_shows_exactly_the_kubeconfig_options_that_work(help_of, path, monkeypatch, tmp_path):
    """An option works if its value reaches the code that connects to Kubernetes."""
    received = []

    def refuse(*arguments, **_):
        received.extend(map(repr, arguments[1:]))
        raise KubeError("this test has no cluster")

    monkeypatch.setattr(RemoteClient, "__init__", refuse)
    monkeypatch.setattr("raftq_k8s.cli.remote.cluster.RemoteCluster.__init__", refuse)
    monkeypatch.setattr("raftq_k8s.cli.optional.adopt.snapshot.find_release", refuse)
    monkeypatch.setattr("raftq_k8s.cli.optional.adopt.command.run_workflow", adopt_and_find_agents)
    monkeypatch.setattr("raftq_k8s.cli.rebuild.command.Target.__init__", refuse)
    monkeypatch.setenv("RAFTQ_SERVER", "ftp://rejected")
    monkeypatch.chdir(tmp_path)
    names = [name for name in CLUSTER_OPTIONS if name != "-n"]
    words = path.split()[1:] or ["status"]
    run([*words, *OPERANDS.get(path, "").split(), *(f"{name}=value-of{name}" for name in names)])

    working = {name for name in names if f"'value-of{name}'" in "".join(received)}
    listed = section(help_of(path), "Options for connecting through your kubeconfig")
    assert set(re.findall(r"^  (?:-\w, )?(--\S+)", listed, re.MULTILINE)) == working


async def adopt_and_find_agents(*arguments, **options):
    """Run `raftq adopt`, and also its search for the agents, which it does not reach without a Kubernetes API."""
    await run_workflow(*arguments, **options)
    with suppress(KubeError):
        await connect(None, None).__aenter__()
