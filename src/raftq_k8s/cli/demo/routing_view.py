"""Shows `raftq demo --routing`, either as a live view that fits 80 columns and 24 rows, or as plain lines."""

from collections.abc import Iterator

from rich.text import Text

from raftq_k8s.cli.demo.routing import RoutingDemo, TimelineEntry

_ROW = "{:9} {:7} {:15} {:14} {:10}"
_OTHER_ROWS = 12
"""Rows for the introduction, the result (or the addresses with `--ui`), blank lines and the shell's prompt."""
_RESULT_STYLES = {"✓": "bold green", "✗": "bold red"}


def introduction(pods: int) -> Text:
    """Return the title, and the sentences that introduce everything that the view and the result count."""
    return Text.assemble(
        ("raftq demo: a Service's traffic follows the leader\n", "bold"),
        f"{pods} real agents elect a leader and label its pod. Kubernetes is simulated.\n"
        "One client sends GET requests to a Service that selects the label role=leader.\n"
        "A second client writes keys to the agents, which replicate them.",
    )


def print_progress(demo: RoutingDemo) -> None:
    """Make the demo print each timeline entry, and the table of pods after each change of leader."""
    demo.on_entry = lambda entry: print(_draw_entry(entry), flush=True)
    demo.on_settled = lambda: print("", *_draw_pods(demo), "", sep="\n", flush=True)


def draw_routing(demo: RoutingDemo, height: int) -> Text:
    """Draw the pods, as much of the timeline as fits a terminal with `height` rows, and the result."""
    pods = list(_draw_pods(demo))
    entries = list(demo.timeline)[-max(2, height - len(pods) - _OTHER_ROWS) :]
    lines = [Text(), *pods, Text(), *map(_draw_entry, entries)]
    if demo.report is not None:
        lines += [Text(), *(Text(line, _RESULT_STYLES.get(line[0], "")) for line in demo.report.lines())]
    return Text("\n", no_wrap=False, overflow="fold").join(lines)


def _draw_pods(demo: RoutingDemo) -> Iterator[Text]:
    api = demo.service.api
    yield Text("  " + _ROW.format("POD", "READY", "LABEL", "raftq_role", "raftq_term") + " ← from /metrics", "dim")
    for name, pod in demo.service.pods.items():
        role = api.role(name)
        is_ready = api.is_ready(name)
        if not pod.agent.running:
            remark, style = "agent killed", "red"
        elif not pod.is_application_ready:
            remark, style = "app unready", "yellow"
        elif not is_ready:
            remark, style = "starting", "dim"
        else:
            remark, style = ("← traffic", "green") if role == "leader" else ("", "")
        row = _ROW.format(name, "yes" if is_ready else "no", f"role={role}" if role else "-", *pod.metrics)
        yield Text(f"  {row} {remark}".rstrip(), style)


def _draw_entry(entry: TimelineEntry) -> Text:
    line = Text.assemble((f"{entry.seconds:4.0f} s  ", "dim"))
    if not entry.responses:
        return line.append(entry.text)
    line.append("  GET Service → ", "dim").append(entry.text, "green" if entry.text.startswith("200") else "red")
    return line.append(f" ({entry.responses:,} times)" if entry.responses > 1 else "", "dim")
