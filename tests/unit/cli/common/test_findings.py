"""How the findings of `raftq doctor` are drawn."""

import shlex

from rich.text import Text

from raftq_k8s.cli.common.findings import Finding, draw
from raftq_k8s.cli.common.output import plain_console


def test_command_can_be_copied_from_a_narrow_terminal():
    command = """kubectl --namespace shop patch service headless --patch '{"spec": {"selector": null}}' --dry-run"""
    console = plain_console(width=60, color_system=None)
    with console.capture() as captured:
        console.print(draw(Text(), [Finding.error("discovery", "wrong selector", f"run:\n  {command}")]))
    shown = "\n".join(line.rstrip() for line in captured.get().splitlines())
    copied = shown[shown.index("kubectl") :].partition("\n\n")[0].replace("\\\n", "")
    assert "\n" not in copied
    assert shlex.split(copied) == shlex.split(command)
