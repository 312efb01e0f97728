"""A pytest plugin that gives each parallel worker a session of its own, as each agent has.

Linux divides the processors among sessions first ("autogroup"). In one session, all workers and their subprocesses
would together get the share of one busy agent. A terminal's signals do not reach other sessions, so this plugin also
stops the workers with the main process.
"""

import ctypes
import os
import signal
import sys
from contextlib import suppress

import pytest
from execnet import Gateway

_PR_SET_PDEATHSIG = 1
_workers: list[int] = []


def pytest_configure(config: pytest.Config) -> None:
    if sys.platform == "linux" and hasattr(config, "workerinput"):
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)  # not SIGKILL, so that it can kill its subprocesses
        os.setsid()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_newgateway(gateway: Gateway) -> None:
    if sys.platform == "linux":
        _workers.append(gateway.remote_exec("import os; channel.send(os.getpid())").receive())


def pytest_keyboard_interrupt(excinfo: pytest.ExceptionInfo[BaseException]) -> None:
    if excinfo.type is KeyboardInterrupt:  # --maxfail raises a subclass
        for worker in _workers:
            with suppress(ProcessLookupError):
                os.kill(worker, signal.SIGINT)
