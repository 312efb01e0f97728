"""The launcher of the folder for other images. `tests/integration/test_run_election.py` runs it in such an image."""

import ast
import platform
import signal
import sys

import pytest

from tests.support import processes
from tests.support.prerequisites import C_COMPILER
from tools.image.build_launcher import MACHINES, compile_launcher, main


@pytest.fixture
def launcher(tmp_path):
    """Return a launcher whose interpreter is the file `python3` beside it."""
    if platform.machine() not in MACHINES:
        pytest.skip("there is no launcher for this processor")
    compile_launcher(tmp_path / "raftq", "cc", f'-DPYTHON="{tmp_path}/python3"')
    return tmp_path / "raftq"


def observe(launcher, expression, *arguments, **variables):
    """Return the value of a Python expression in the process that the launcher executes."""
    interpreter = launcher.with_name("python3")
    interpreter.write_text(f"#!{sys.executable} -IS\nimport os, signal, sys\nprint({expression})\n")
    interpreter.chmod(0o755)
    done = processes.run([launcher, *arguments], env=variables, capture_output=True, text=True, check=True)
    return ast.literal_eval(done.stdout)


@C_COMPILER.mark
def test_launcher_names_the_missing_interpreter(launcher):
    done = processes.run([launcher, "run"], capture_output=True, text=True, check=False)
    assert done.returncode == 127
    assert str(launcher.with_name("python3")) in done.stderr


@C_COMPILER.mark
@pytest.mark.parametrize("arguments", [[], ["run", "", "a b"]])
def test_launcher_passes_its_arguments_to_the_script(launcher, arguments):
    assert observe(launcher, "sys.argv[1:]", *arguments) == ["-I", "/raftq/bin/raftq", *arguments]


@C_COMPILER.mark
def test_launcher_hides_only_variables_that_may_disturb_the_c_library(launcher):
    variables = dict.fromkeys(["LD_PRELOAD", "GLIBC_TUNABLES", "MALLOC_ARENA_MAX", "L", "MAIL"], "1")
    seen = observe(launcher, "[name for name, value in os.environb.items() if value == b'1']", **variables)
    assert seen == [b"\xccD_PRELOAD", b"\xc7LIBC_TUNABLES", b"\xcdALLOC_ARENA_MAX", b"L", b"MAIL"]


@C_COMPILER.mark
def test_launcher_blocks_signals_until_they_are_handled(launcher):
    """The kernel drops unhandled signals to a container's first process, unless they are blocked."""
    blocked = observe(launcher, "set(map(int, signal.pthread_sigmask(signal.SIG_BLOCK, [])))")
    assert {signal.SIGTERM, signal.SIGINT, signal.SIGRTMAX} <= blocked


def test_other_processors_get_no_launcher(tmp_path, monkeypatch):
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    main(tmp_path / "launcher")
    assert not list((tmp_path / "launcher").iterdir())
