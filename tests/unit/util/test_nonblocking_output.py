"""Standard error while nobody reads it."""

import fcntl
import logging
import os
import re
import sys
import threading
from collections.abc import Iterator

import pytest

from raftq_k8s.util import nonblocking_output
from raftq_k8s.util.nonblocking_output import NonblockingOutput

DEADLINE_S = 60.0


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """Both ends of a pipe that is full."""
    reader, writer = os.pipe()
    os.write(writer, b"x" * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    yield reader, writer
    os.set_blocking(reader, False)
    try:
        while os.read(reader, 1 << 20):
            pass
    except BlockingIOError:
        pass


def read_until(reader: int, end: bytes) -> str:
    """Everything behind what filled the pipe."""
    received = b""
    while end not in received:
        received += os.read(reader, 1 << 20)
    return received.decode().lstrip("x")


def test_nothing_waits_for_a_reader_and_lost_lines_are_counted(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nonblocking_output, "MAX_WAITING", 3)
    reader, writer = pipe
    stderr = NonblockingOutput(writer, "utf-8")
    handler = logging.StreamHandler(stderr)
    handler.setFormatter(logging.Formatter("%(message)s <end>"))
    log = logging.getLogger(nonblocking_output.__name__)
    log.addHandler(handler)
    try:
        print("first", file=stderr)
        for number in range(100):
            stderr.write(f"line {number}\n")
        stderr.drain(0.0)
        received = read_until(reader, b"<end>\n").splitlines()
    finally:
        log.removeHandler(handler)
    *lines, notice = received
    assert lines[0] == "first"
    lost = 101 - len(lines)
    assert lost > 90
    assert re.findall(r"\d+", notice) == [str(lost)]


def test_last_lines_appear_before_an_exit() -> None:
    reader, writer = os.pipe()
    stderr = NonblockingOutput(writer, "utf-8")
    for number in range(1000):
        stderr.write(f"{number}\n")
    stderr.drain(DEADLINE_S)
    os.set_blocking(reader, False)
    assert os.read(reader, 1 << 16).splitlines()[-1] == b"999"


def test_closed_terminal_does_not_matter() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    stderr = NonblockingOutput(writer, "utf-8")
    stderr.write("nobody will ever read this\n")
    drained = threading.Thread(target=stderr.drain, args=(DEADLINE_S,))
    drained.start()
    drained.join()
    stderr.write("and the thread goes on\n")
    stderr.drain(DEADLINE_S)
    assert stderr.isatty() is False


def test_line_of_a_single_thread_is_lost_rather_than_late(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = pipe
    with os.fdopen(writer, "w", buffering=1, closefd=False) as stderr:
        monkeypatch.setattr(sys, "stderr", stderr)
        nonblocking_output.print_unless_full("lost")
        os.read(reader, 1 << 20)
        nonblocking_output.print_unless_full("seen")
    assert os.read(reader, 100) == b"seen\n"


def test_line_of_a_single_thread_is_lost_without_a_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    monkeypatch.setattr(sys, "stderr", os.fdopen(writer, "w", buffering=1))
    nonblocking_output.print_unless_full("nobody will ever read this")
