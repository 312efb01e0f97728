"""Receives signals together with their sender, which Python's signal handlers do not reveal. See signalfd(2)."""

import ctypes
import os
import signal
import struct
from collections.abc import Collection

from raftq_k8s.wrapper.stop_signal import ReceivedSignal, Sender

_RECORD = struct.Struct("=I4xiI112x")
"""The signal number, the code and the sender's process ID in a `struct signalfd_siginfo`."""
_SIGSET_BYTES = 128
_MAX_SIGNALS = 64
"""Maximum number of signals to read at a time. The limit keeps a flood of signals from stalling the watchdog."""


class SignalReader:
    """A file descriptor that is readable while a signal is pending. Works only on Linux."""

    def __init__(self, numbers: Collection[int]) -> None:
        """Block exactly these signals, and receive them here, including those that are already pending.

        Child processes inherit the blocked signals, and must unblock them.
        """
        libc = ctypes.CDLL(None, use_errno=True)
        mask = ctypes.create_string_buffer(_SIGSET_BYTES)
        for number in numbers:
            libc.sigaddset(mask, int(number))
        self._descriptor: int = libc.signalfd(-1, mask, os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "signalfd")
        signal.pthread_sigmask(signal.SIG_SETMASK, numbers)

    def fileno(self) -> int:
        return self._descriptor

    def read(self) -> list[ReceivedSignal]:
        """Return the pending signals, without waiting for any."""
        try:
            records = os.read(self._descriptor, _MAX_SIGNALS * _RECORD.size)
        except BlockingIOError:
            return []
        return [ReceivedSignal(number, _sender(code, pid)) for number, code, pid in _RECORD.iter_unpack(records)]


def _sender(code: int, pid: int) -> Sender:
    """Classify the sender. The kernel uses positive codes, and reports PID 0 for a process in an outer namespace."""
    if code > 0:
        return "kernel"
    return "inside" if pid else "outside"
