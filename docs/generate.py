"""Generate the parts of the manual and the chart that are derived from the code.

- configuration.md and optional/reference.md: settings, from the struct that the agent reads;
- tests/scenarios.md: tests of each scenario, from the numbers in their names;
- simulator/README.md: kinds of faults, and invariants;
- cli.md and optional/cli.md: commands;
- wrapper.md: the options of `raftq run`, from its help text;
- http.md and optional/http.md: requests, from the docstrings of their handlers;
- the chart's README.md and values.schema.json: descriptions and defaults, from the comments in values.yaml;
- the chart's folder dashboards: the Grafana dashboards, from tools/grafana;
- metrics.md and optional/metrics.md: metrics, and the alerts of the chart;
- the runbooks: the reasons that raftq reports, and their wording.

With `--check`, nothing is written, and the exit code is 1 if a page is outdated.
"""

import json
import re
import sys
import textwrap
from collections.abc import Callable, Iterator, Sequence
from contextlib import redirect_stdout
from functools import partial
from io import StringIO
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from typer.main import get_command

from raftq_k8s.agent.features import METRICS, OPERATIONS
from raftq_k8s.api.field_docstrings import field_docstrings
from raftq_k8s.api.metric_definitions import CORE_METRICS
from raftq_k8s.cli.app import load_application
from raftq_k8s.cli.common.output import Panel
from raftq_k8s.cli.help_page import summary
from raftq_k8s.config.loader import SettingInfo, all_settings
from raftq_k8s.config.settings import SECTIONS
from raftq_k8s.controllers.handover.decision import StayReason
from raftq_k8s.features.leader_services import reason as service_reason
from raftq_k8s.features.leases.proof import REASONS as LEASE_REASONS
from raftq_k8s.proxy.forwarder import DropReason
from raftq_k8s.status.change_reasons import CHANGE_REASONS
from raftq_k8s.util.run_options import RUN_OPTIONS
from raftq_k8s.wrapper import command as wrapper
from simulator.faults import FAULT_KINDS, SCRIPTED_KINDS
from simulator.invariants import Invariant
from tools.grafana.dashboards import DASHBOARDS, dashboard_json

HERE = Path(__file__).parent
TESTS = HERE.parent / "tests"
CHART = HERE.parent / "deploy" / "helm" / "raftq"


class Table(NamedTuple):
    page: Path
    name: str
    """Used in the comments around the table."""
    renewed: Callable[[str], str]
    """Returns the new table for the current one."""


def _escape_pipes(text: str) -> str:
    """Escape `|`, which would otherwise split a table cell."""
    return text.replace("|", "\\|")


_OPTIONAL_SETTINGS = {
    *("leader_services", "release_leases", "pod_token_review"),
    *("client_request_limit", "namespace_election_limit", "namespace_candidate_limit", "namespace_join_limit"),
    *("application_mode", "application_exec", "application_webhook", "application_file", "application_watchdog"),
    *("application_status_source", "application_stop_timeout_ms", "application_start_timeout_ms"),
}


def settings_table(_: str, *, optional: bool) -> str:
    """List the settings that only the optional features use, or all other settings."""
    settings = all_settings()
    lines: list[str] = []
    for title, section in SECTIONS.items():
        if keys := [key for key in section if (key in _OPTIONAL_SETTINGS) == optional]:
            lines += [f"### {title}", "", *(line for key in keys for line in _setting(settings[key])), ""]
    return "\n".join(lines) + "\n"


def _setting(setting: SettingInfo) -> list[str]:
    """Return the lines of a list item with the setting's name, values, default and description."""
    values = " or ".join(f"`{choice}`" for choice in setting.choices)
    if values and setting.takes_number:
        values = f"a number or {values}"
    default = "" if setting.default in ("", None) else f"default `{setting.default}`"
    details = ", ".join(filter(None, (values, default)))
    text = f"- `{setting.key}`{f' ({details})' if details else ''}: {setting.description}."
    return textwrap.wrap(text, 120, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)


def scenario_table(old: str) -> str:
    """Numbers and names of the scenarios are taken from the page, the tests are found by their numbers."""
    tests: dict[int, list[Path]] = {}
    for file in sorted(TESTS.rglob("test_*.py")):
        for number in re.findall(r"^(?:async )?def test_(\d\d)_\w+", file.read_text(), re.MULTILINE):
            tests.setdefault(int(number), []).append(file.relative_to(TESTS))
    names = {int(number): name for number, name in re.findall(r"^\| (\d+) \| ([^|]+) \|", old, re.MULTILINE)}
    if names.keys() != tests.keys():
        raise SystemExit(f"scenarios.md: scenarios without a test or a row: {sorted(names.keys() ^ tests.keys())}")
    rows = [f"| {number} | {name} | {_test_files(tests[number])} |" for number, name in sorted(names.items())]
    return "\n".join(["| # | Scenario | Tests |", "| --- | --- | --- |", *rows]) + "\n"


def _test_files(tests: Sequence[Path]) -> str:
    """Return a link to each test file, followed by the number of its tests."""
    return ", ".join(f"[{file.parent.name}/{file.stem}]({file}): {tests.count(file)}" for file in dict.fromkeys(tests))


_FIRST_PATHS = ("/leader", "/v1/leader", "/is-leader", "/is-follower", "/v1/cluster", "/v1/status", "/v1/history")
_DATA_PATHS = ("/v1/data", "/v1/events", "/v1/transactions", "/v1/sessions", "/v1/upload", "/v1/snapshot")
_OPTIONAL_PATHS = ("/v1/application", "/v1/services", "/v1/leases", "/v1/elections", "/ui/workloads")


def route_table(_: str, *, optional: bool) -> str:
    """List the routes of the optional features, or all other routes, in the order of the prefixes above."""
    prefixes = _OPTIONAL_PATHS if optional else (*_FIRST_PATHS, *_DATA_PATHS, "/v1/", "/")

    def place(route: tuple[str, str]) -> tuple[int, str]:
        return next(number for number, prefix in enumerate(prefixes) if route[1].startswith(prefix)), route[1]

    routes = sorted((route for route in OPERATIONS if route[1].startswith(_OPTIONAL_PATHS) == optional), key=place)
    rows = [f"| `{method} {path}` | {OPERATIONS[method, path].summary} |" for method, path in routes]
    return "\n".join(["| Request | Purpose |", "| --- | --- |", *rows]) + "\n"


def metric_table(_: str, *, optional: bool) -> str:
    """List the metrics of the optional features, or all other metrics."""
    rows = []
    for metric in (each for each in METRICS.values() if (each not in CORE_METRICS) == optional):
        labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
        kind = {"histogram": "Histogram: ", "summary": "Summary: "}.get(metric.type, "")  # names show the other types
        rows.append(f"| `{metric.name}{labels}` | {kind}{metric.help} |")
    return "\n".join(["| Metric | Meaning |", "| --- | --- |", *rows]) + "\n"


def fault_table(_: str) -> str:
    rows = [f"| `{kind}` | {what} |" for kind, what in {**FAULT_KINDS, **SCRIPTED_KINDS}.items()]
    return "\n".join(["| Kind | What goes wrong |", "| --- | --- |", *rows]) + "\n"


def invariant_table(_: str) -> str:
    meanings = field_docstrings(Invariant)
    rows = [f"| {Invariant[name]} | {_escape_pipes(text.removesuffix('.'))} |" for name, text in meanings.items()]
    return "\n".join(["| Invariant | What is checked |", "| --- | --- |", *rows]) + "\n"


_EVERYWHERE = {"--help", "--server", "--token-file", "--ca-file", "--json"}


def command_table(_: str, *, optional: bool) -> str:
    """List the commands of the optional features, or all other commands under the headings of `raftq --help`."""
    tables: dict[str, list[str]] = {panel: [] for panel in Panel}
    for panel, words, command in _commands():
        tables[panel].append(f"| `{_usage(words, command)}` | {_escape_pipes(summary(command))} |")
    lines = []
    for panel, rows in tables.items():
        if (panel == Panel.OPTIONAL) == optional:
            heading = [] if optional else [f"### {panel}", ""]
            lines += [*heading, "| Command | What it does |", "| --- | --- |", *rows, ""]
    return "\n".join(lines)


def _commands() -> Iterator[tuple[str, list[str], Any]]:
    for name, command in getattr(get_command(load_application()), "commands", {}).items():
        if command.hidden:
            continue
        if getattr(command, "invoke_without_command", True):
            yield command.rich_help_panel, ["raftq", name], command
        for inner, below in getattr(command, "commands", {}).items():
            yield command.rich_help_panel, ["raftq", name, inner], below


def _usage(words: Sequence[str], command: Any) -> str:
    parts = list(words)
    for parameter in command.params:
        if parameter.param_type_name == "argument":
            name = parameter.metavar or parameter.name.upper()
            parts.append(name if parameter.required or name.startswith("[") else f"[{name}]")
        elif parameter.required or not (parameter.hidden or _EVERYWHERE & set(parameter.opts)):
            value = "" if parameter.is_flag else f" {parameter.metavar or parameter.name.upper()}"
            option = f"{parameter.opts[0]}{value}"
            parts.append(option if parameter.required else f"[{option}]")
    return _escape_pipes(" ".join(parts))


def wrapper_table(_: str) -> str:
    """List the options of `raftq run`, with their descriptions from `raftq run --help`."""
    with redirect_stdout(StringIO()) as output:
        wrapper.main(["--help"])
    options = re.findall(r"^  (--\S+)(.*)\n((?: {6}.+\n)+)", output.getvalue(), re.MULTILINE)
    if missing := set(RUN_OPTIONS) - {name for name, _value, _text in options}:
        raise SystemExit(f"wrapper.md: describe these options in `raftq run --help`: {sorted(missing)}")
    rows = ["| Option | Meaning |", "| --- | --- |"]
    for name, value, text in options:
        meaning = re.sub(r"(?<!\S)(?:--|RAFTQ_|/|http://)\S*\w", r"`\g<0>`", " ".join(text.split()))
        rows.append(f"| `{name}`{_escape_pipes(value)} | {_escape_pipes(meaning)} |")
    return "\n".join(rows) + "\n"


class ChartValue(NamedTuple):
    path: tuple[str, ...]
    default: Any
    description: str
    section: str
    """The last heading of the form `### Title ###` above the value."""


def chart_values() -> Iterator[ChartValue]:
    """Values with a comment directly above them, in the order of values.yaml."""
    text = (CHART / "values.yaml").read_text()
    lines = text.splitlines()

    def visit(node: yaml.MappingNode, above: tuple[str, ...]) -> Iterator[ChartValue]:
        for key, value in node.value:
            first = last = key.start_mark.line
            while first and lines[first - 1].lstrip().startswith("#"):
                first -= 1
            comment = " ".join(line.strip(" #") for line in lines[first:last])
            path = (*above, key.value)
            if comment:
                section = re.findall(r"^### (.+) ###$", text[: key.start_mark.index], re.MULTILINE)[-1]
                yield ChartValue(path, yaml.safe_load(yaml.serialize(value)), comment, section)
            if isinstance(value, yaml.MappingNode):
                yield from visit(value, path)

    root = yaml.compose(text, yaml.SafeLoader)
    assert isinstance(root, yaml.MappingNode)
    return visit(root, ())


def chart_table(_: str) -> str:
    """Return one table for each section of values.yaml."""
    tables: dict[str, list[str]] = {}
    for path, default, description, section in chart_values():
        shown = default if isinstance(default, str) else json.dumps(default)
        cell = f"`{shown}`" if 0 < len(shown) < 20 else "see values.yaml" if shown else ""
        tables.setdefault(section, []).append(f"| `{'.'.join(path)}` | {cell} | {_escape_pipes(description)} |")
    lines = []
    for section, rows in tables.items():
        lines += [f"### {section}", "", "| Value | Default | Description |", "| --- | --- | --- |", *rows, ""]
    return "\n".join(lines)


def chart_schema() -> str:
    """The schema with the descriptions of values.yaml. Types and limits are written by hand."""
    schema = json.loads((CHART / "values.schema.json").read_text())
    for value in chart_values():
        parent = schema
        for key in value.path[:-1]:
            parent = parent["properties"][key]
        parent["properties"][value.path[-1]]["description"] = value.description
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"


def alert_list(_: str) -> str:
    """List the alerts by severity, each as a link to its runbook."""
    names: dict[str, list[str]] = {"critical": [], "warning": [], "info": []}
    for file in sorted((CHART / "alerts").glob("*.yaml")):
        names[yaml.safe_load(file.read_text())["labels"]["severity"]].append(file.stem)
    lines = []
    for severity, alerts in names.items():
        links = ", ".join(f"[{name}](runbooks/{name}.md)" for name in alerts)
        lines += textwrap.wrap(f"- **{severity}**: {links}", 120, subsequent_indent="  ", break_long_words=False)
    return "\n".join(lines) + "\n"


def reason_table(alert: str, reasons: Sequence[Sequence[str]]) -> Table:
    """Return a runbook's table with one row for each of `reasons`, which are the first cells of the rows.

    The first cell identifies a row. The headings, the order and the remaining cells are taken from the page, so a new
    reason needs a row with advice before the manual builds.
    """
    generated = {cells[0]: cells for cells in reasons}

    def renew(old: str) -> str:
        lines = old.splitlines()
        rows = [line.strip("| ").split(" | ") for line in lines[2:]]
        if differing := generated.keys() ^ {row[0] for row in rows}:
            raise SystemExit(f"{alert}.md: add or remove the rows of these reasons: {sorted(differing)}")
        cells = ([*generated[row[0]], *row[len(generated[row[0]]) :]] for row in rows)
        return "\n".join([*lines[:2], *(f"| {' | '.join(row)} |" for row in cells)]) + "\n"

    return Table(HERE / "runbooks" / f"{alert}.md", "reasons", renew)


TABLES = (
    Table(HERE / "configuration.md", "settings", partial(settings_table, optional=False)),
    Table(HERE / "optional/reference.md", "optional-settings", partial(settings_table, optional=True)),
    Table(HERE / "cli.md", "commands", partial(command_table, optional=False)),
    Table(HERE / "optional/cli.md", "commands", partial(command_table, optional=True)),
    Table(HERE / "optional/wrapper.md", "options", wrapper_table),
    Table(TESTS / "scenarios.md", "scenarios", scenario_table),
    Table(HERE.parent / "simulator" / "README.md", "faults", fault_table),
    Table(HERE.parent / "simulator" / "README.md", "invariants", invariant_table),
    Table(HERE / "http.md", "routes", partial(route_table, optional=False)),
    Table(HERE / "optional/http.md", "optional-routes", partial(route_table, optional=True)),
    Table(HERE / "metrics.md", "metrics", partial(metric_table, optional=False)),
    Table(HERE / "optional/metrics.md", "metrics", partial(metric_table, optional=True)),
    Table(HERE / "metrics.md", "alerts", alert_list),
    Table(CHART / "README.md", "values", chart_table),
    reason_table("RaftqLeaderPodNotReady", [(f"`{each}`", each.description) for each in StayReason]),
    reason_table("RaftqFrequentLeaderChanges", [(f"`{code}`", each.text) for code, each in CHANGE_REASONS.items()]),
    reason_table("RaftqLeaderServiceFlapping", [(service_reason.describe(each),) for each in service_reason.Reason]),
    reason_table("RaftqLeasesRunOut", [(f"`{each}`",) for each in LEASE_REASONS]),
    reason_table("RaftqProxyDroppingClients", [(f"`{each}`",) for each in DropReason]),
)


def renewed(page: str, table: Table) -> str:
    begin, end = f"<!-- {table.name}: begin -->\n", f"<!-- {table.name}: end -->"
    before, begun, rest = page.partition(begin)
    old, ended, after = rest.partition(end)
    if not (begun and ended):
        raise SystemExit(f"{table.page.name}: the marks of the table are missing")
    return before + begin + table.renewed(old) + end + after


def main() -> int:
    pages = {table.page: table.page.read_text() for table in TABLES}
    for table in TABLES:
        pages[table.page] = renewed(pages[table.page], table)
    pages[CHART / "values.schema.json"] = chart_schema()
    pages |= {CHART / "dashboards" / f"{name}.json": dashboard_json(name) for name in DASHBOARDS}
    if "--check" in sys.argv[1:]:
        return int(any(page.read_text() != text for page, text in pages.items()))
    for page, text in pages.items():
        page.write_text(text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
