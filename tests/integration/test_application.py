"""Applications in a container next to the agent: hooks, reports over HTTP, and `raftq run --server`."""

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
from typing import NamedTuple

import pytest
from aiohttp import web

from raftq_k8s.features.application import application_controller
from raftq_k8s.features.lease import LONGEST_LEASE
from raftq_k8s.util.agent_address import SET_TOKEN
from raftq_k8s.util.processes import die_with_parent
from tests.support import processes
from tests.support.agents.agent_process import JSON_LOG, logged, run_command, status_of
from tests.support.agents.kubelet_container import prefix
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.run_cluster import SETTINGS, SINGLETON, Journal, children, frozen
from tests.support.prerequisites import USER_NAMESPACES
from tests.support.running_process import alive
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="another process's children are read from /proc"),
]

HOOK = 'echo "$RAFTQ_MEMBER $RAFTQ_ROLE $RAFTQ_TERM" >> {journal}'


class HookCall(NamedTuple):
    member: str
    role: str
    term: int


def hook_calls(journal):
    lines = journal.read_text().splitlines() if journal.exists() else []
    return [HookCall(member, role, int(term)) for member, role, term in (line.split() for line in lines)]


def leading(journal):
    """Calls with the role leader, in order."""
    return [each for each in hook_calls(journal) if each.role == "leader"]


@pytest.fixture
async def hooked(tmp_path):
    """A cluster whose members record the calls of their hook in a journal."""
    hook = tmp_path / "hook.sh"
    hook.write_text(HOOK.format(journal=tmp_path / "journal"))
    settings = ("--profile", "steady", "--application-stop-timeout-ms", "60000", "--application-exec", f"sh {hook}")
    async with PatientCluster(tmp_path, arguments=settings) as cluster:
        cluster.journal = tmp_path / "journal"
        await until(lambda: bool(leading(cluster.journal)), "an application to become leader", every_s=0.05)
        yield cluster
        await asyncio.gather(*(agent.kill() for agent in cluster.agents))


async def test_all_members_stop_old_applications_and_one_starts(hooked):
    leader = await hooked.leader()
    first = {
        agent.name: next(each for each in hook_calls(hooked.journal) if each.member == agent.name)
        for agent in hooked.agents
    }
    assert {(each.role, each.term) for each in first.values()} == {("follower", 0)}
    assert [each.member for each in leading(hooked.journal)] == [leader.name]


async def test_sigterm_stops_the_application_before_another_starts(hooked):
    leader = await hooked.leader()
    assert await leader.stop() == 0
    # Not after the lease, which is much longer.
    await until(lambda: len(leading(hooked.journal)) == 2, "an application on another member to lead", 30.0, 0.05)
    lines = hook_calls(hooked.journal)
    former, later = leading(hooked.journal)
    between = lines[lines.index(former) : lines.index(later)]
    assert any(each.member == leader.name and each.role == "follower" for each in between)
    assert later.term > former.term


async def test_transfer_stops_the_application_first(hooked):
    leader = await hooked.leader()
    target = next(agent for agent in hooked.agents if agent is not leader)
    answer = await request(leader, "POST", "/v1/transfer", {"to": target.name})
    assert answer["leader"] == target.name
    await until(lambda: len(leading(hooked.journal)) == 2, "an application on another member to lead", 30.0, 0.05)
    lines = hook_calls(hooked.journal)
    former, later = leading(hooked.journal)
    assert later.member == target.name
    between = lines[lines.index(former) : lines.index(later)]
    assert any(each.member == leader.name and each.role == "follower" for each in between)


async def test_restart_of_a_killed_agent_releases_its_lease(hooked):
    """On restart, the agent runs the stop hook and releases the lease."""
    leader = await hooked.leader()
    await leader.kill()
    await asyncio.sleep(1.0)
    assert len(leading(hooked.journal)) == 1
    leader.start()
    await until(lambda: len(leading(hooked.journal)) == 2, "an application on another member to lead", 30.0, 0.05)


async def test_unhealthy_application_causes_a_transfer(tmp_path):
    settings = (*SETTINGS, "--application-status-source", "put", "--application-unhealthy-after-ms", "300")
    async with PatientCluster(tmp_path, arguments=settings) as cluster:
        leader = await cluster.leader()
        state = await reached(leader, "starting")
        state = await request(leader, "PUT", "/v1/application", {"state": "promoted", "term": state["term"]})
        await reached(leader, "promoted")
        await request(leader, "PUT", "/v1/application", {"healthy": False, "reason": "disk full"})
        state = await reached(leader, "stopping")
        await request(leader, "PUT", "/v1/application", {"state": "stopped", "term": state["term"]})

        async def another_leads():
            return (await status_of(leader)).leader not in (None, leader.name)

        await cluster.until(another_leads, "another leader")


async def test_restored_cluster_starts_no_application_at_first(tmp_path):
    """The backup may be older than the start of an application that still runs."""
    journal = tmp_path / "journal"
    (tmp_path / "hook.sh").write_text(HOOK.format(journal=journal))
    settings = (*SETTINGS, "--application-exec", f"sh {tmp_path / 'hook.sh'}")
    backup, again = tmp_path / "backup", tmp_path / "again"
    async with PatientCluster(tmp_path, 1, settings) as cluster:
        leader = await cluster.leader()
        backup.write_bytes((await leader.get("/v1/snapshot")).body)
        await until(lambda: bool(leading(journal)), "the application to start", every_s=0.05)
    restore = ("snapshot", "restore", str(backup), "--data", str(again / "raftq-0"), "--name", "raftq-0")
    assert (await run_command(*restore)).code == 0
    async with PatientCluster(again, 1, (*settings, *JSON_LOG)) as cluster:
        leader = await cluster.leader()
        (reason,) = await until(
            lambda: logged(leader, "WARNING", application_controller.log), "a warning", every_s=0.05
        )
        assert f"{LONGEST_LEASE / 1000:g}" in reason
        assert len(leading(journal)) == 1


class RunProcesses:
    """A process of `raftq run --server` for each agent of a cluster."""

    def __init__(self, cluster, folder, manner="stubborn", in_containers=False):
        self.journal = Journal(folder / "journal")
        program = folder / "singleton.py"
        program.write_text(SINGLETON)
        self._singleton = [sys.executable, str(program), str(self.journal.path), manner]
        self._containers = folder if in_containers else None
        self.processes = {agent.name: self.start(agent) for agent in cluster.agents}

    def start(self, agent, host="127.0.0.1", stderr=None):
        server = f"http://{host}:{agent.http_port}"
        command = [sys.executable, "-m", "raftq_k8s.cli.main", "run", "--server", server, "--", *self._singleton]
        if self._containers is not None:
            command = [*prefix(self._containers / agent.name), *command]
        return processes.Popen(command, stderr=stderr, preexec_fn=die_with_parent(os.getpid()))

    def end(self):
        for process in self.processes.values():
            process.kill()
            process.wait()

    async def execution(self, number):
        await until(lambda: len(self.journal.executions()) > number, "a singleton that runs", every_s=0.05)
        return self.journal.executions()[number]

    def member_of(self, execution):
        return next(name for name, process in self.processes.items() if execution.pid in children(process.pid))


@pytest.fixture
async def run(tmp_path):
    settings = (*SETTINGS, "--application-status-source", "put")
    async with PatientCluster(tmp_path, arguments=settings) as cluster:
        run = RunProcesses(cluster, tmp_path)
        run.cluster = cluster
        yield run
        run.end()
        await asyncio.gather(*(agent.kill() for agent in cluster.agents))


async def test_command_ends_within_its_lease_if_the_agent_is_frozen(run):
    first = await run.execution(0)
    agent = next(agent for agent in run.cluster.agents if agent.name == run.member_of(first))
    with frozen(agent.process.pid):
        await until(lambda: not alive(first.pid), "the end of the singleton", every_s=0.05)
        second = await run.execution(1)
        assert second.term > first.term
    run.journal.assert_one_at_a_time()
    assert all(process.poll() is None for process in run.processes.values())


async def test_command_ends_if_the_polling_process_is_killed(run):
    first = await run.execution(0)
    agent = next(agent for agent in run.cluster.agents if agent.name == run.member_of(first))
    process = run.processes[agent.name]
    os.kill(children(process.pid)[0], signal.SIGKILL)
    again = run.start(agent)  # while the first watchdog still waits for the command to exit
    try:
        await until(lambda: not alive(first.pid), "the end of the singleton", every_s=0.05)
        await until(lambda: process.poll() is not None, "the end of the watchdog", every_s=0.05)
        await run.execution(1)
        run.journal.assert_one_at_a_time()
    finally:
        again.kill()
        again.wait()


async def test_killed_container_moves_the_program_and_the_leadership(run):
    first = await run.execution(0)
    member = run.member_of(first)
    run.processes[member].kill()
    second = await run.execution(1)
    assert run.member_of(second) != member
    run.journal.assert_one_at_a_time()


LONG_LEASE = (*SETTINGS[:-1], "600000", "--application-status-source", "put")


async def test_exit_of_the_command_ends_raftq_run_with_its_code(tmp_path):
    """And releases the lease: otherwise the next start would wait for its end."""
    async with PatientCluster(tmp_path, arguments=LONG_LEASE) as cluster:
        run = RunProcesses(cluster, tmp_path)
        try:
            first = await run.execution(0)
            process = run.processes[run.member_of(first)]
            os.kill(first.pid, signal.SIGKILL)
            await until(lambda: process.poll() is not None, "the end of the watchdog", every_s=0.05)
            assert process.returncode == 128 + signal.SIGKILL
            await run.execution(1)
            run.journal.assert_one_at_a_time()
        finally:
            run.end()


async def test_program_that_outlives_its_agent_releases_the_lease(tmp_path):
    """Otherwise the next start would wait for the lease, which is ten minutes long."""
    async with PatientCluster(tmp_path, arguments=LONG_LEASE) as cluster:
        run = RunProcesses(cluster, tmp_path, "obedient")
        try:
            first = await run.execution(0)
            agent = next(agent for agent in cluster.agents if agent.name == run.member_of(first))
            await agent.kill()
            agent.start()
            second = await run.execution(1)
            assert second.term > first.term
            run.journal.assert_one_at_a_time()
        finally:
            run.end()


@USER_NAMESPACES.mark
async def test_restarted_pod_releases_the_lease_of_its_program(tmp_path):
    """Both containers are killed: the agent remembers nothing, and the program cannot report its end."""
    async with PatientCluster(tmp_path, members=1, arguments=LONG_LEASE) as cluster:
        (agent,) = cluster.agents
        run = RunProcesses(cluster, tmp_path, in_containers=True)
        try:
            await cluster.leader()
            await reached(agent, "promoted")
            await agent.kill()
            (first_process,) = children(run.processes[agent.name].pid)
            os.kill(first_process, signal.SIGKILL)
            await until(lambda: run.processes[agent.name].poll() is not None, "the end of the container", every_s=0.05)
            agent.start()
            run.processes[agent.name] = run.start(agent)
            await cluster.leader()
            await reached(agent, "promoted")
        finally:
            run.end()


async def test_one_program_runs_however_the_agent_is_addressed(run, snapshot):
    first = await run.execution(0)
    agent = next(agent for agent in run.cluster.agents if agent.name == run.member_of(first))
    other = run.start(agent, "localhost", subprocess.PIPE)
    try:
        snapshot((await asyncio.to_thread(other.stderr.readline)).decode())
        executions = run.journal.executions()  # in later terms, other agents lead
        assert [execution.pid for execution in executions if execution.term == first.term] == [first.pid]
    finally:
        other.kill()
        other.communicate()


@contextlib.contextmanager
def run_beside(agent, output, **environment):
    """A process of `raftq run --server`, whose messages are in the file `output`."""
    server = f"http://127.0.0.1:{agent.http_port}"
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "run", "--server", server, "--", "sleep", "60"]
    with output.open("wb") as stderr:
        process = processes.Popen(
            command, env=os.environ | environment, stderr=stderr, preexec_fn=die_with_parent(os.getpid())
        )
    try:
        yield
    finally:
        process.terminate()
        process.wait()


async def test_run_takes_the_token_from_the_environment(tmp_path):
    token, log = tmp_path / "token", tmp_path / "log"
    token.write_text("open-sesame")
    settings = (*SETTINGS, "--application-status-source", "put", "--token-file", str(token))
    async with PatientCluster(tmp_path, members=1, arguments=settings) as cluster:
        agent = await cluster.leader()
        with run_beside(agent, log):
            await until(lambda: SET_TOKEN in log.read_text(), "a message that names the options", every_s=0.05)
        with run_beside(agent, log, RAFTQ_TOKEN="open-sesame"):
            await reached(agent, "promoted")


async def test_leadership_follows_the_application_that_answers(tmp_path):
    """The application runs beside every member, without hooks."""
    answers = {}

    def beside(name):
        async def respond(request):
            return web.Response(status=answers[name])

        return respond

    cluster = PatientCluster(tmp_path, arguments=("--profile", "fast", "--application-unhealthy-after-ms", "300"))
    async with contextlib.AsyncExitStack() as stack:
        for agent in cluster.agents:
            answers[agent.name] = 200
            runner = web.ServerRunner(web.Server(beside(agent.name)))
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            agent.arguments += ["--application-health-check", f"http://127.0.0.1:{runner.addresses[0][1]}/"]
        await stack.enter_async_context(cluster)
        first = await cluster.leader()
        only_healthy = next(agent for agent in cluster.agents if agent is not first)
        answers.update({agent.name: 503 for agent in cluster.agents if agent is not only_healthy})

        async def moved():
            return (await status_of(only_healthy)).leader == only_healthy.name

        await cluster.until(moved, "the member with a healthy application to lead")


async def reached(agent, state):
    async def application():
        found = await request(agent, "GET", "/v1/application?look=1")
        return found if found["state"] == state else None

    return await until(application, f"the application to be {state}", every_s=0.1)


async def request(agent, method, path, body=None):
    encoded = b"" if body is None else json.dumps(body).encode()
    answer = await agent.request(method, path, encoded, timeout_s=10.0)
    assert answer.status == 200, answer
    return json.loads(answer.body)
