"""A subprocess of a test cannot outlive its timeout, and neither can the processes that it has started."""

import asyncio
import os
import signal
import subprocess
import sys

import pytest

from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.running_process import alive
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
SCRIPTS = pytest.mark.parametrize(
    "script", ["sleep 600 & echo $!; wait", "sleep 600 & echo $!"], ids=["parent waits", "parent exits"]
)


def assert_exits(pid):
    eventually(lambda: not alive(int(pid)), f"process {int(pid)} to exit")


@SCRIPTS
def test_run_kills_the_grandchild_at_its_timeout(script):
    with pytest.raises(subprocess.TimeoutExpired) as expired:
        processes.run(["sh", "-c", script], capture_output=True, timeout=3)
    assert_exits(expired.value.stdout)


@SCRIPTS
def test_popen_kills_the_grandchild_at_its_timeout(script):
    with processes.Popen(["sh", "-c", script], stdout=subprocess.PIPE, timeout=3) as process:
        pid = process.stdout.readline()
    assert_exits(pid)


@SCRIPTS
async def test_asynchronous_process_loses_its_grandchild_at_its_timeout(script):
    process = await processes.create_subprocess_exec("sh", "-c", script, stdout=subprocess.PIPE, timeout_s=3)
    pid, _ = await asyncio.wait_for(process.communicate(), 60)
    assert_exits(pid)


@pytest.mark.parametrize(("end", "code"), [("pass", 0), ("signal.raise_signal(signal.SIGTERM)", -signal.SIGTERM)])
def test_process_is_killed_when_the_tests_exit(end, code):
    program = (
        "import signal, subprocess; from tests.support import processes; processes.kill_groups_on(signal.SIGTERM)\n"
        f"print(processes.Popen(['sleep', '600'], stdout=subprocess.DEVNULL).pid, flush=True); {end}"
    )
    done = processes.run([sys.executable, "-c", program], stdout=subprocess.PIPE)
    assert done.returncode == code
    assert_exits(done.stdout)


WORKER = """
import os, pathlib, signal, time
from execnet.gateway_base import WorkerGateway

def test_waits():
    WorkerGateway._terminate_execution = lambda gateway: time.sleep(60)  # or execnet would send SIGINT after 5 s
    def record(number, frame):
        pathlib.Path(signal.Signals(number).name).touch()
        os._exit(0)
    signal.signal(signal.SIGINT, record)
    signal.signal(signal.SIGTERM, record)
    pathlib.Path("started").touch()
    time.sleep(60)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, the workers stay in the terminal's session")
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_parallel_worker_gets_the_signal_that_stops_pytest(tmp_path, name):
    (tmp_path / "test_worker.py").write_text(WORKER)
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-p", "tests.support.worker_sessions", "-n", "1"]
    variables = os.environ | {"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    with processes.Popen([*command, f"--basetemp={tmp_path / 'temporary'}"], cwd=tmp_path, env=variables) as main:
        eventually((tmp_path / "started").exists, "the worker's test to start")
        main.send_signal(signal.Signals[name])
        eventually((tmp_path / name).exists, f"the worker to get {name}")
