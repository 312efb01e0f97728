"""The hook `application_exec` with real commands."""

import asyncio
import errno
import os

import pytest

from raftq_k8s.features.application.exec_hook import ExecHook, parse_command
from raftq_k8s.features.application.hooks import HookFailed, RoleNotice
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.util.boottime import boottime
from tests.support.running_process import alive
from tests.support.waiting import until

NOTICE = RoleNotice("leader", 7, "raftq-0", "raftq-0", "raftq-0:7480")
AWAY = RoleNotice("follower", 8, "raftq-0", None, None)


def lease(for_ms):
    return LeaseDeadlines(7, boottime() + for_ms / 2, boottime() + for_ms)


async def test_command_gets_role_term_and_leader(tmp_path):
    received = tmp_path / "received"
    hook = ExecHook(["sh", "-c", f'echo "$RAFTQ_ROLE $RAFTQ_TERM $RAFTQ_MEMBER $RAFTQ_LEADER" >> {received}'])
    await hook.start(NOTICE, lease(1000))
    await hook.stop(AWAY)
    await hook.wait_stopped()
    assert received.read_text().splitlines() == ["leader 7 raftq-0 raftq-0", "follower 8 raftq-0 "]


@pytest.mark.parametrize(
    "command",
    [["sh", "-c", "exit 3"], ["sh", "-c", "kill -9 $$"], ["/nowhere"]],
    ids=["exit code", "signal", "missing"],
)
async def test_failed_command_names_the_reason(command, snapshot):
    with pytest.raises(HookFailed) as raised:
        await ExecHook(command).stop(AWAY)
    snapshot(str(raised.value), {os.strerror(errno.ENOENT): "ENOENT"})


async def test_cancelled_command_is_killed_with_its_group(tmp_path):
    pids = tmp_path / "pids"
    hook = ExecHook(["sh", "-c", f"sleep 60 & echo $! >> {pids}; echo $$ >> {pids}; wait"])
    task = asyncio.create_task(hook.start(NOTICE, lease(1000)))
    await until(lambda: pids.exists() and len(pids.read_text().split()) == 2)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    child, command = pids.read_text().split()
    assert not alive(command)  # so the next command can run immediately
    await until(lambda: not alive(child))


async def test_what_a_successful_command_starts_lives_on(tmp_path):
    question, answer = tmp_path / "question", tmp_path / "answer"
    application = f"while [ ! -e {question} ]; do sleep 0.02; done; touch {answer}"
    await ExecHook(["sh", "-c", f"({application}) >/dev/null 2>&1 &"]).start(NOTICE, lease(1000))
    question.touch()
    await until(answer.exists)


async def test_what_a_failed_command_starts_is_killed(tmp_path):
    pid = tmp_path / "pid"
    with pytest.raises(HookFailed, match=r"\b1\b"):
        await ExecHook(["sh", "-c", f"sleep 60 & echo $! > {pid}; exit 1"]).start(NOTICE, lease(1000))
    await until(lambda: not alive(pid.read_text().strip()))


@pytest.mark.parametrize(
    "text",
    [
        "echo $RAFTQ_ROLE > {file}",
        "true && echo leader > {file}",
        "false || echo ${{RAFTQ_ROLE}} >{file}",
        "cd {folder}; echo `echo leader` >file",
        "echo leader | tee {file}",
        'cp --no-target-directory {folder}/"$RAFTQ_ROLE" {file}',
    ],
)
async def test_command_may_use_the_syntax_of_the_shell(text, tmp_path):
    (tmp_path / "leader").write_text("leader\n")
    file = tmp_path / "file"
    await ExecHook(parse_command(text.format(file=file, folder=tmp_path))).start(NOTICE, lease(1000))
    assert file.read_text() == "leader\n"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("/hook 'a b' --x", ["/hook", "a b", "--x"]),
        ('sh -c "for each in a b; do echo $each; done"', ["sh", "-c", "for each in a b; do echo $each; done"]),
        ("sh -c 'exec /hook $RAFTQ_ROLE && true'", ["sh", "-c", "exec /hook $RAFTQ_ROLE && true"]),
        ("curl http://localhost/?a=1&b=2", ["curl", "http://localhost/?a=1&b=2"]),
        ("/hook 5\\$", ["/hook", "5$"]),
    ],
)
def test_command_without_such_syntax_runs_directly(text, words):
    assert parse_command(text) == words
