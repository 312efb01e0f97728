import errno
import io
import sys

import pytest

from raftq_k8s.cli.common import output
from raftq_k8s.cli.common.output import (
    allow_any_encoding,
    as_text,
    fail_to_print,
    format_bytes,
    format_milliseconds,
    format_seconds,
)


@pytest.mark.parametrize(
    ("duration_s", "text"),
    [
        (0.001, "0 s"),
        (0.29, "0.29 s"),
        (2.04, "2 s"),
        (45.4, "45 s"),
        (60, "1 min"),
        (90, "1 min 30 s"),
        (11_520, "3 h 12 min"),
        (86_400, "1 d"),
        (200_000, "2 d 7 h"),
    ],
)
def test_durations_have_at_most_two_units(duration_s, text):
    assert format_seconds(duration_s) == text


def test_short_durations_keep_a_digit():
    assert [format_milliseconds(duration) for duration in (None, 0.44, 21.4, 1500)] == ["-", "0.4 ms", "21 ms", "1.5 s"]


@pytest.mark.parametrize(
    ("size", "text"),
    [
        (0, "0 B"),
        (1023, "1023 B"),
        (1536, "1.5 KiB"),
        (1 << 20, "1.0 MiB"),
        ((1 << 30) - 1, "1.0 GiB"),
        (1 << 50, "1024.0 TiB"),
    ],
)
def test_sizes_have_binary_units(size, text):
    assert format_bytes(size) == text


@pytest.mark.parametrize("address", ["[fd00::1]:7480", "fd00:a:b:1"])
def test_addresses_are_neither_styles_nor_emoji(address: str) -> None:
    assert as_text(address) == address


def test_pipe_that_nobody_reads_is_no_error_on_windows(monkeypatch):
    monkeypatch.setattr(output, "discard_output", lambda: None)
    unread = OSError(errno.EINVAL, "Invalid argument")
    with pytest.raises(OSError, match="Invalid argument"):
        fail_to_print(unread)
    monkeypatch.setattr(sys, "platform", "win32")
    assert fail_to_print(unread) == 141


@pytest.mark.parametrize(("encoding", "printed"), [("latin-1", b"* a \xb7 b -> ?\n"), ("ascii", b"* a - b -> ?\n")])
def test_terminal_without_utf8_gets_other_signs(monkeypatch, encoding, printed):
    terminal = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(terminal, encoding))
    allow_any_encoding()
    print("● a · b → 字", flush=True)
    assert terminal.getvalue() == printed


def test_confirmation_is_refused_if_standard_input_is_closed(monkeypatch):
    monkeypatch.setattr(sys, "stdin", None)
    assert output.confirm([], "", is_confirmed=False) == output.Exit.USAGE
