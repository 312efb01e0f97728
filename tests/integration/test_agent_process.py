"""Agents as single processes: start and stop, invalid settings, hanging disks, traces."""

import asyncio
import contextlib
import errno
import fcntl
import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from raftq_k8s.cli.demo.local_cluster import ClusterFailed, free_ports
from raftq_k8s.client.http import NoResponse, RequestNotSent
from raftq_k8s.release import VERSION
from raftq_k8s.storage.sqlite import SqliteVolume
from tests.support import processes
from tests.support.agents.agent_process import JSON_LOG, fails_to_start, has, logged, put, run_command, run_python
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.running_process import alive
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


async def test_running_agent_has_loaded_no_package_of_the_cli(tmp_path):
    cluster = PatientCluster(tmp_path, members=1)
    [agent] = cluster.agents
    agent.command_prefix = ["env", "PYTHONPROFILEIMPORTTIME=1"]
    async with cluster:
        await cluster.all_ready()
        for path in ("/v1/status", "/v1/cluster", "/v1/openapi.json", "/metrics", "/ui"):
            await agent.get(path)
    loaded = set(re.findall(r"^import time:.*\| +(\w+)", agent.log.read_text(), re.MULTILINE))
    assert "aiohttp" in loaded
    assert loaded & {"typer", "rich", "cryptography", "yaml"} == set()


async def test_packages_that_an_agent_loads_in_a_pod_import_neither_typer_nor_rich():
    """They do need the CLI's other packages: kopf imports PyYAML, and PyJWT imports cryptography."""
    program = "import sys, raftq_k8s.agent.main, kopf, jwt; print({'typer', 'rich'} & sys.modules.keys())"
    process = await processes.create_subprocess_exec(sys.executable, "-c", program, stdout=subprocess.PIPE)
    assert await process.communicate() == (b"set()\n", None)


async def test_log_begins_with_the_release(tmp_path):
    async with PatientCluster(tmp_path, members=1) as cluster:
        await cluster.all_ready()
        assert f"raftq {VERSION}" in cluster.agents[0].log.read_text().splitlines()[0]


@pytest.mark.long
@pytest.mark.parametrize("step", ["open", "close"])
async def test_agent_with_hanging_disk_can_be_stopped(tmp_path, step, snapshot):
    cluster = PatientCluster(tmp_path, arguments=JSON_LOG)
    agent = cluster.agents[0]
    agent.data.mkdir()
    hung = (
        "import sys, threading\n"
        "from raftq_k8s.agent import main\n"
        "from raftq_k8s.storage.sqlite import SqliteVolume\n"
        "def hang(self):\n"
        f"    print('{step} hangs', flush=True)\n"
        "    threading.Event().wait()\n"
        f"SqliteVolume.{step} = hang\n"
        "main.CLOSE_TIMEOUT_S = 3.0\n"  # the steps before the one that hangs are over long before
        "sys.exit(main.main(sys.argv[5:]))\n"
    )
    agent.command_prefix = [sys.executable, "-c", hung]
    agent.start()
    try:

        async def is_there():
            return await agent.status() is not None if step == "close" else "open hangs" in agent.log_tail(50)

        await cluster.until(is_there, "it to be there")
        assert await agent.stop() == 0
        (error,) = logged(agent, "ERROR")
        snapshot(error)
    finally:
        await agent.kill()


async def test_agent_waits_while_another_process_holds_its_volume(tmp_path):
    cluster = PatientCluster(tmp_path, members=1, arguments=JSON_LOG)
    [agent] = cluster.agents
    agent.data.mkdir()
    held = SqliteVolume(agent.data, agent.name)
    held.open()
    agent.start()
    try:

        async def says_why():
            with contextlib.suppress(RequestNotSent, NoResponse):
                answer = await agent.get("/startupz")
                return answer.status == 503 and str(agent.data) in json.loads(answer.body)["detail"]
            return False

        await cluster.until(says_why, "the reason")
        held.close()
        await cluster.leader()
        assert (await agent.get("/startupz")).status == 200
        assert sum(str(agent.data) in warning for warning in logged(agent, "WARNING")) == 1
    finally:
        held.close()
        await agent.kill()


async def test_agent_waiting_for_its_peers_can_be_stopped(tmp_path):
    cluster = PatientCluster(tmp_path)
    agent = cluster.agents[0]
    agent.data.mkdir()
    agent.start()
    try:

        async def answers():
            return await agent.status() is not None

        await cluster.until(answers, "an answer")
        assert (await agent.get("/livez")).status == 200
        unready = await agent.get("/readyz")
        assert unready.status == 503
        assert "raftq-1, raftq-2" in json.loads(unready.body)["detail"]
    finally:
        assert await agent.stop() == 0


@pytest.mark.parametrize(
    ("arguments", "environment", "named"),
    [
        (["--nope", "1"], {}, "--nope"),
        ([], {"RAFTQ_NOPE": "1"}, "RAFTQ_NOPE"),
        (["--config", "{config}"], {}, "nope"),
        (["--initial-cluster-size", "0"], {}, "initial_cluster_size"),
        (["--kubernetes", "on", "--raft-port", "{free}", "--http-port", "{other}"], {}, "KUBERNETES_SERVICE_HOST"),
        (["--initial-cluster-size", "99999999"], {}, " 64"),
        (["--maximum-election-timeout-ms", "inf"], {}, "60000"),
    ],
)
async def test_invalid_setting_ends_agent_before_it_writes(tmp_path, arguments, environment, named):
    (tmp_path / "raftq.toml").write_text("nope = 1\n")
    data = tmp_path / "data"
    data.mkdir()
    base = ["--name", "raftq-0", "--service", "raftq-headless", "--namespace", "there", "--data", str(data)]
    base += ["--raft-host", "127.0.0.1"]
    free, other = free_ports(2)
    known = {"config": tmp_path / "raftq.toml", "free": free, "other": other}
    given = [argument.format(**known) for argument in arguments]
    assert await fails_to_start(named.format(**known), *base, *given, **environment)
    assert list(data.iterdir()) == []


async def test_agent_explains_that_both_of_its_ports_are_the_same(tmp_path, snapshot):
    (port,) = map(str, free_ports(1))
    base = ["--name", "raftq-0", "--service", "raftq-headless", "--namespace", "there", "--data", tmp_path]
    base += ["--raft-host", "127.0.0.1", "--http-host", "127.0.0.1"]
    done = await run_command("agent", *base, "--raft-port", port, "--http-port", port)
    assert (done.code, done.output, list(tmp_path.iterdir())) == (2, "", [])
    snapshot(done.errors, {port: "PORT", os.strerror(errno.EADDRINUSE): "EADDRINUSE"})


async def test_trace_of_killed_agent_can_be_replayed(tmp_path):
    trace = tmp_path / "trace"
    async with PatientCluster(tmp_path, members=1, arguments=("--trace", str(trace))) as cluster:
        agent = await cluster.leader()
        assert (await put(agent, "colour", "red")).status == 201
        await agent.kill()
    done = await run_python("-m", "simulator", "--replay", trace, "--json", folder=ROOT)
    assert done.code == 0, done.errors
    report = json.loads(done.output)
    assert (report["same"], report["ending"]) == (True, "torn")
    assert "committed up to 2" in done.errors  # the simulator's notation


async def test_agent_fails_when_its_trace_cannot_be_written(tmp_path):
    agent = PatientCluster(tmp_path, members=1, arguments=("--trace", str(tmp_path / "nowhere" / "trace"))).agents[0]
    agent.data.mkdir()
    done = await run_python(*agent.command[1:])
    assert done.code == 2
    assert str(tmp_path / "nowhere" / "trace") in done.errors.splitlines()[-1]


async def test_50_cluster_recovers_after_all_addresses_changed(tmp_path):
    async with PatientCluster(tmp_path) as before:
        await before.all_ready()
        assert (await put(await before.leader(), "keepsake", "kept")).status == 201
        await asyncio.gather(*(agent.kill() for agent in before.agents))
    async with PatientCluster(tmp_path) as after:
        assert not {agent.raft_port for agent in before.agents} & {agent.raft_port for agent in after.agents}
        await after.leader()
        await after.all_ready()
        assert all([await has(agent, "keepsake", "kept") for agent in after.agents])


async def test_agents_end_when_their_parent_is_killed(tmp_path):
    if sys.platform != "linux":
        pytest.skip("needs a signal that only Linux sends")
    program = (
        "import asyncio, pathlib, sys\n"
        "from raftq_k8s.cli.demo.local_cluster import LocalCluster\n"
        "async def main():\n"
        "    async with LocalCluster(pathlib.Path(sys.argv[1])) as cluster:\n"
        "        print(*(agent.process.pid for agent in cluster.agents), flush=True)\n"
        "        await asyncio.sleep(60)\n"
        "asyncio.run(main())\n"
    )
    parent = await processes.create_subprocess_exec(
        sys.executable, "-c", program, str(tmp_path), stdout=subprocess.PIPE
    )
    children = [int(pid) for pid in (await parent.stdout.readline()).split()]
    assert all(map(alive, children))
    assert len(children) == 3
    parent.kill()
    await parent.wait()
    await until(lambda: not any(map(alive, children)), "the agents to exit")


async def test_failed_agent_is_reported_with_its_last_log_lines(tmp_path):
    with socket.socket() as taken:
        cluster = PatientCluster(tmp_path)
        taken.bind(("127.0.0.1", cluster.agents[1].raft_port))
        taken.listen()
        with pytest.raises(ClusterFailed, match=rf"raftq-1\b.* 2\b.*\n.*{os.strerror(errno.EADDRINUSE)}"):
            async with cluster:
                await cluster.leader()


async def test_agent_goes_on_and_stops_in_order_while_nobody_reads_its_log(tmp_path):
    cluster = PatientCluster(tmp_path, members=1)
    agent = cluster.agents[0]
    agent.data.mkdir()
    os.mkfifo(agent.log)
    reader = os.open(agent.log, os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open(agent.log, os.O_WRONLY)
    os.write(writer, b"x" * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    agent.start()
    agent.log = tmp_path / "no log"
    try:
        await cluster.all_ready()
        assert await agent.stop(within_s=60.0) == 0
    finally:
        await agent.disconnect()
        await agent.kill()
        os.close(writer)
        os.close(reader)
