"""`raftq run` starts its command on one member at a time, even if processes are frozen or killed."""

import fcntl
import json
import os
import signal
import sys
from pathlib import Path

import pytest

from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.release import VERSION
from tests.support import processes
from tests.support.agents.agent_process import run_command, status_of
from tests.support.agents.kubelet_container import prefix
from tests.support.agents.run_cluster import RunCluster, children, frozen
from tests.support.prerequisites import USER_NAMESPACES
from tests.support.running_process import alive
from tests.support.waiting import until

ALONE = ("--name", "raftq-0", "--peers", "raftq-0=127.0.0.1:7400", "--data", "nowhere")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the watchdog relies on the Linux kernel"),
]


@pytest.mark.parametrize("manner", ["stubborn", pytest.param("plain", marks=pytest.mark.long)])
async def test_command_ends_if_its_agent_is_frozen(tmp_path, manner):
    async with RunCluster(tmp_path, manner) as cluster:
        member, first = await cluster.running()
        with frozen(member.agent_pid()):
            await until(lambda: not alive(first.pid), "the end of the singleton")
            _, second = await cluster.running(first)
            assert second.term > first.term
        cluster.journal.assert_one_at_a_time()
        await status_of(member)  # after the freeze it continues as a follower
        assert not alive(first.pid)


async def test_command_ends_if_its_agent_is_killed(tmp_path):
    async with RunCluster(tmp_path, "stubborn") as cluster:
        member, first = await cluster.running()
        member.may_end = True
        os.kill(member.agent_pid(), signal.SIGKILL)
        await until(lambda: not alive(first.pid), "the end of the singleton")
        await cluster.running(first)
        cluster.journal.assert_one_at_a_time()
        await until(lambda: not member.running, "the end of the watchdog")
        assert member.process.returncode == 128 + signal.SIGKILL


async def test_agent_and_command_end_if_the_watchdog_is_killed(tmp_path):
    async with RunCluster(tmp_path, "stubborn") as cluster:
        member, first = await cluster.running()
        agent = member.agent_pid()
        await member.kill()
        await until(lambda: not alive(first.pid) and not alive(agent), "the end of both")
        await cluster.running(first)
        cluster.journal.assert_one_at_a_time()


async def test_descendants_end_with_the_command(tmp_path):
    async with RunCluster(tmp_path, "forking", members=1) as cluster:
        member, run = await cluster.running()
        pids = [run.pid, *children(run.pid)]
        assert len(pids) == 2
        os.kill(pids[0], signal.SIGKILL)
        await until(lambda: not any(map(alive, pids)), "the end of both")
        await status_of(member)


COMMON = """
import os, pathlib, signal, sys, time
folder = pathlib.Path(sys.argv[1])
stopping, finished = folder / "stopping", folder / "finished"
def work_until_the_stop():
    while not stopping.exists():
        time.sleep(0.005)
    finished.touch()
"""
STAND_INS = {
    # Its pool works on, and it ends after that. Processes of the pool do not survive a SIGTERM.
    "celery": """
if not os.fork():
    work_until_the_stop()
    os._exit(0)
signal.signal(signal.SIGTERM, lambda number, frame: stopping.touch())
(folder / "ready").touch()
os.wait()
""",
    # It tells its workers to finish their requests. A worker that is told twice drops them.
    "gunicorn": """
told = []
signal.signal(signal.SIGTERM, lambda number, frame: os._exit(1) if told else told.append(number))
worker = os.fork()
if not worker:
    work_until_the_stop()
    os._exit(0)
def stop(number, frame):
    os.kill(worker, signal.SIGTERM)
    stopping.touch()
signal.signal(signal.SIGTERM, stop)
(folder / "ready").touch()
os.wait()
""",
    # It writes a thread dump when it gets SIGQUIT, and runs its shutdown hooks when it gets SIGTERM.
    "JVM": """
def run_hooks(number, frame):
    time.sleep(0.5)
    finished.touch()
    sys.exit(143)
signal.signal(signal.SIGQUIT, lambda number, frame: (folder / "dump").touch())
signal.signal(signal.SIGTERM, run_hooks)
(folder / "ready").touch()
while True:
    signal.pause()
""",
}


def stand_in(folder, name, command_prefix=()):
    """A member that runs a program which handles signals like `name`."""
    program = folder / "program.py"
    program.write_text(COMMON + STAND_INS[name])
    cluster = RunCluster(folder, members=1)
    (member,) = cluster.members
    member.singleton = (*command_prefix, sys.executable, str(program), str(folder))
    return cluster, member


@pytest.mark.parametrize("name", STAND_INS)
async def test_program_finishes_its_work_when_it_is_stopped(tmp_path, name):
    cluster, member = stand_in(tmp_path, name)
    async with cluster:
        await until((tmp_path / "ready").exists, "the program")
        await member.stop()
        assert (tmp_path / "finished").exists()


async def test_program_behind_a_shell_finishes_its_work(tmp_path):
    """The shell ends at once, and the program gets the rest of its time."""
    cluster, member = stand_in(tmp_path, "JVM", ("sh", "-c", '"$@"; exit', "sh"))
    async with cluster:
        await until((tmp_path / "ready").exists, "the program")
        await member.stop()
        assert (tmp_path / "finished").exists()


async def test_thread_dump_leaves_the_program_running(tmp_path):
    cluster, member = stand_in(tmp_path, "JVM")
    async with cluster:
        await until((tmp_path / "ready").exists, "the program")
        member.process.send_signal(signal.SIGQUIT)
        await until((tmp_path / "dump").exists, "the thread dump")
        await status_of(member)
        assert not (tmp_path / "finished").exists()


async def test_program_runs_without_standard_streams_and_after_nohup(tmp_path):
    cluster = RunCluster(tmp_path, members=1)
    (member,) = cluster.members
    member.command_prefix = ["sh", "-c", 'trap "" HUP; exec "$@" <&- >&- 2>&-', "sh"]
    async with cluster:
        _, run = await cluster.running()
        assert opened(run.pid) == ["/dev/null"] * 3
        ignored, blocked = masks(run.pid)
        assert ignored & 1 << (signal.SIGHUP - 1)
        assert not blocked


async def test_program_does_not_wait_for_the_reader_of_its_log():
    """A supervisor starts the command again, and the pipe behind its log is full."""
    output, full = os.pipe()
    os.write(full, b"x" * fcntl.fcntl(full, fcntl.F_GETPIPE_SZ))
    words = ("run", "--election", "jobs", "--server", f"http://127.0.0.1:{free_ports(1)[0]}", "--", "true")
    run = processes.Popen([sys.executable, "-m", "raftq_k8s.cli.main", *words], stderr=full)
    os.close(full)
    try:
        await until(lambda: children(run.pid), "the candidate")
    finally:
        run.kill()
        run.wait()
        os.close(output)


def opened(pid):
    """Files behind standard input, output and error."""
    return [str(Path(f"/proc/{pid}/fd/{descriptor}").readlink()) for descriptor in range(3)]


def masks(pid):
    """Ignored and blocked signals (man proc_pid_status)."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(status["SigIgn"], 16), int(status["SigBlk"], 16)


async def test_next_member_does_not_wait_after_sigterm(tmp_path):
    async with RunCluster(tmp_path, settings=("--application-stop-timeout-ms", "120000")) as cluster:
        member, first = await cluster.running()
        assert await member.stop() == 0
        _, second = await cluster.running(first, within_s=60.0)
        assert second.first - first.last < 60.0
        cluster.journal.assert_one_at_a_time()


@USER_NAMESPACES.mark
async def test_restarted_container_reports_the_end_of_its_previous_instance(tmp_path):
    """Otherwise the next start would wait for the lease, which is ten minutes long."""
    cluster = RunCluster(tmp_path, members=1, settings=("--application-stop-timeout-ms", "600000"))
    (member,) = cluster.members
    member.command_prefix = prefix(tmp_path)
    terms = []

    async def promoted():
        if await member.status() is None:
            return False
        application = json.loads((await member.get("/v1/application?look=1")).body)
        if application["state"] == "promoted":
            terms.append(application["term"])
        return application["state"] == "promoted"

    async with cluster:
        await cluster.until(promoted, "the program to run")
        member.may_end = True
        (first_process,) = children(member.process.pid)
        os.kill(first_process, signal.SIGKILL)
        await until(lambda: not member.running, "the end of the container")
        member.start()
        await cluster.until(promoted, "the program to run in the next instance")
        assert terms[0] < terms[1]


async def test_exit_of_the_command_moves_it_and_keeps_the_member(tmp_path):
    async with RunCluster(tmp_path, "fleeting", members=2) as cluster:
        # Each one runs for so short a time that it may have ended before a test sees it.
        await until(lambda: len(cluster.journal.executions()) > 1, "the second start of the command")
        first, second, *_ = cluster.journal.executions()
        assert first.member != second.member
        cluster.journal.assert_one_at_a_time()
        cluster.check()


async def test_single_member_restarts_its_command(tmp_path):
    async with RunCluster(tmp_path, "fleeting", members=1) as cluster:
        _, first = await cluster.running()
        await cluster.running(first)
        cluster.journal.assert_one_at_a_time()


@pytest.mark.parametrize(
    ("words", "code", "named"),
    [
        (["--", "no-such-command"], 127, "no-such-command"),
        (["--name", "raftq-0"], 2, "-- COMMAND"),
        (["--nope", "1", "--", "true"], 2, "--nope"),
        (["--server", "ftp://there", "--", "true"], 2, "ftp://there"),
        ([*ALONE, "--application-mode", "off", "--", "true"], 2, "application_mode"),
    ],
)
async def test_invalid_command_is_rejected_with_one_line(tmp_path, words, code, named):
    done = await run_command("run", *words, folder=tmp_path)
    assert done.code == code
    *log, message = done.errors.splitlines()
    assert all(f"raftq {VERSION}" in line for line in log)
    assert named in message
    assert list(tmp_path.iterdir()) == []
