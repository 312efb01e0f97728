"""The result of `raftq salvage`, as JSON and as text: all copies, the saved files, and the next command."""

from collections.abc import Iterator
from itertools import groupby

import msgspec
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.common.output import format_count
from raftq_k8s.cli.rebuild.file_comparison import KeyDifference


class CopyRow(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    cluster: str
    last_term: int
    last_index: int
    revision: int
    keys: int | None
    """`None` if the document is not a JSON object."""
    lacks_last_writes: bool
    contained_in: str | None
    """Name of the saved copy that has all writes of this one, or `None` if this copy was saved."""


class SavedFile(msgspec.Struct, frozen=True, kw_only=True):
    file: str
    copy: str
    cluster: str
    keys: int | None
    lacks_writes: dict[str, int]
    """How many writes this file lacks at least of each other saved copy of its cluster, by that copy's name."""
    compared_with_first: KeyDifference | None
    rebuild: str
    """The command that starts a new cluster from this file."""


class SalvageReport(msgspec.Struct, frozen=True, kw_only=True):
    recorded_cluster: str | None
    """The cluster that the bootstrap ConfigMap records."""
    previous_cluster: str | None = None
    """The cluster that the recorded one has replaced, by a recovery or a rebuild."""
    copies: list[CopyRow]
    empty: list[str]
    """The members whose volumes have no data, except perhaps in archives."""
    unread: dict[str, str]
    """Why a volume or an archive could not be read, by its name. If it is in `copies` too, part of it was read."""
    files: list[SavedFile]
    start_unchanged: str | None
    """The command that starts the agents on their volumes as they are, or `None` if that is not possible."""


def draw_report(report: SalvageReport) -> RenderableType:
    return Group(*_draw_copies(report), *_draw_files(report), *_draw_ending(report))


def _draw_copies(report: SalvageReport) -> Iterator[RenderableType]:
    numbers = {each.copy: number for number, each in enumerate(report.files, start=1)}
    for cluster, rows in groupby(report.copies, key=lambda each: each.cluster):
        is_recorded = cluster == report.recorded_cluster
        yield Text(f"\nCluster {cluster}{', which the bootstrap ConfigMap records' if is_recorded else ''}", "bold")
        table = Table(box=None, padding=(0, 0, 0, 2), header_style="dim")
        table.add_column("copy", overflow="fold")
        for heading in ("last term", "revision", "keys"):
            table.add_column(heading, justify="right", no_wrap=True)
        table.add_column("result")
        for row in rows:
            cells = (row.name, str(row.last_term), str(row.revision), "-" if row.keys is None else f"{row.keys:,}")
            style = "green" if row.contained_in is None else ""
            table.add_row(*map(Text, cells), _describe_result(row, report, numbers), style=style)
        yield table
    if any(each.lacks_last_writes and each.name not in report.unread for each in report.copies):
        yield Text("\nA copy that ends early is intact, but lacks the writes that were made while it was copied.")
    if report.empty:
        yield Text(f"\nEmpty volumes: {', '.join(report.empty)}")
    read = {each.name for each in report.copies}
    for name, problem in report.unread.items():
        if name in read:
            yield Text(f"\n✗ {name} was read without its -wal file, which does not fit, so it LACKS WRITES.", "red")
        else:
            text = f"\n✗ {name} was NOT READ, and may have newer writes: {problem}"
            yield Text(text, "red", overflow="ignore", no_wrap=True)


def _describe_result(row: CopyRow, report: SalvageReport, numbers: dict[str, int]) -> str:
    if row.contained_in is None:
        result = f"saved as file {numbers[row.name]}"
    else:
        result = f"contained in file {numbers[row.contained_in]}"
    if row.name in report.unread:
        return f"{result} (lacks writes)"
    return f"{result} (ends early)" if row.lacks_last_writes else result


def _draw_files(report: SalvageReport) -> Iterator[RenderableType]:
    if not report.files and report.unread:
        yield Text("\nNothing was saved. Keep the volumes, and see docs/recovery.md#if-a-command-fails.")
    elif not report.files:
        yield Text("\nNothing was saved, because no volume has data (see docs/recovery.md#find-the-case-that-applies).")
    elif len(report.files) == 1:
        yield Text("\nSaved one backup file. To start a new cluster from it, run:\n")
        yield _command(report.files[0].rebuild)
    else:
        yield Text(f"\nSaved {len(report.files)} backup files. Choose one, and run its command.")
        numbers = {each.copy: number for number, each in enumerate(report.files, start=1)}
        for number, file in enumerate(report.files, start=1):
            yield Text(f"\nFile {number} is from {file.copy}, of cluster {file.cluster}.", "bold")
            for line in _describe_differences(file, numbers):
                yield Padding(Text(line), (0, 0, 0, 2), expand=False)
            yield _command(file.rebuild)
        yield Text(f"\n{_advise_choice(report)}")


def _describe_differences(file: SavedFile, numbers: dict[str, int]) -> Iterator[str]:
    for name, count in file.lacks_writes.items():
        if count:
            yield f"It lacks at least {format_count(count, 'write')} of file {numbers[name]}."
        else:
            yield f"It may lack writes of file {numbers[name]}, if the members have run on restored copies."
    if (difference := file.compared_with_first) is None:
        return
    sentences = (
        (difference.added, "It has {} that file 1 lacks"),
        (difference.missing, "It lacks {} of file 1"),
        (difference.changed, "It has other values than file 1 for {}"),
    )
    for group, sentence in sentences:
        if group.count:
            yield f"{sentence.format(format_count(group.count, 'key'))}: {group.quote_examples()}"
    if not any(group.count for group, _ in sentences):
        yield "It has the same keys and values as file 1."


def _advise_choice(report: SalvageReport) -> str:
    first = report.files[0]
    on_volumes = {each.cluster for each in report.copies if "/" not in each.name}
    if len(on_volumes) > 1:
        advice = ["The volumes belong to separate clusters, so choose the file that has the keys that you need."]
    elif first.keys == 0:
        advice = ["File 1 is empty, so choose the file that has the keys that you need."]
    elif report.unread:
        advice = ["A copy was not read completely, so choose the file that has the keys that you need."]
    else:
        advice = ["File 1 is the usual choice."]
    if first.lacks_writes and not report.unread:
        advice.append("File 1 has every write that its cluster acknowledged before the earliest copy was taken.")
    numbered = enumerate(report.files, start=1)
    if earlier := next((number for number, each in numbered if each.cluster == report.previous_cluster), None):
        advice.append(f"To undo the latest recovery or rebuild, choose file {earlier}.")
    return " ".join(advice)


def _draw_ending(report: SalvageReport) -> Iterator[RenderableType]:
    if report.start_unchanged is not None:
        yield Text(
            "\nThe agents are stopped. Unless the volumes are restored copies, you can instead start them again:\n"
        )
        yield _command(report.start_unchanged)


def _command(text: str) -> Text:
    """Draw a command on one line, however narrow the terminal is, so that it can be copied."""
    return Text(f"  {text}", "cyan", overflow="ignore", no_wrap=True)
