"""`raftq run --election` runs its command in one place at a time, whatever the command does."""

import ast
import asyncio
import json
import os
import re
import shutil
import signal
import ssl
import sys
from itertools import count

import pytest
import pytest_asyncio

from raftq_k8s.cli.demo import local_cluster
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.probes import INTERVAL_S, TRIES
from raftq_k8s.wrapper.termination_log import named_start
from tests.support import processes
from tests.support.agents.kubelet_container import prefix
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.run_cluster import SINGLETON, Journal, children
from tests.support.kube.cluster_authority import ClusterAuthority
from tests.support.prerequisites import C_COMPILER, USER_NAMESPACES, needs_root
from tests.support.programs.fake_agent import FakeAgent
from tests.support.programs.untrusted_server import untrusted_server
from tests.support.running_process import alive
from tests.support.waiting import until
from tools.image.build_launcher import compile_launcher

LEASE_S = 5.0
STOP_TIMEOUT_S = 1.0
LONG_LEASE_S = 30.0
"""For this time a new cluster waits before the first program with such a lease. No test waits for its end."""

HEALTHY = """
import http.server, sys, threading
server = http.server.HTTPServer(("127.0.0.1", int(sys.argv.pop())), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever, daemon=True).start()
"""
"""Begins a program that answers its health check, and logs that."""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="the watchdog relies on the Linux kernel"),
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.xdist_group("elections"),  # one cluster, because a new one waits before it starts any program
]
_election_numbers = count()


class Wrappers:
    """Any number of `raftq run` processes, in an election of their own."""

    def __init__(self, folder, server):
        self.name = f"jobs-{next(_election_numbers)}"
        self.journal = Journal(folder / "journal")
        self._folder, self._server = folder, server
        self._program = folder / "singleton.py"
        self._program.write_text(SINGLETON)
        self._started = []
        (self._port,) = free_ports(1)
        self.health_url = f"http://localhost:{self._port}/"

    def start(self, manner="plain", command_prefix=(), lease_s=LEASE_S, health_check=False, options=()):
        environment = {key: value for key, value in os.environ.items() if not key.startswith(("RAFTQ_", "KUBERNETES_"))}
        options += ("--election", self.name, "--server", self._server, "--lease", f"{lease_s:g}")
        options += ("--stop-timeout", f"{STOP_TIMEOUT_S:g}")
        program = (sys.executable, self._program, self.journal.path, manner)
        if health_check:
            self._program.write_text(HEALTHY + SINGLETON)
            options += ("--health-check", self.health_url)
            program += (self._port,)
        command = [*command_prefix, sys.executable, "-m", "raftq_k8s.cli.main", "run", *options, "--", *program]
        with (self._folder / f"wrapper-{len(self._started)}.log").open("w") as log:
            process = local_cluster.start_process([*map(str, command)], stdout=log, stderr=log, env=environment)
        self._started.append(process)
        return process

    def log(self, number):
        """What this wrapper and its programs have written."""
        return (self._folder / f"wrapper-{number}.log").read_text()

    async def next_run(self, after=None, within_s=60.0):
        """The program that runs now, in another process than `after`."""

        def runs():
            last = self.journal.executions()[-1:]
            return bool(last) and (after is None or last[0].first > after.last) and alive(last[0].pid)

        await until(runs, "a program that runs", within_s, every_s=0.05)
        return self.journal.executions()[-1]

    async def election(self, cluster):
        """Return the leader's description of this election."""
        response = await (await cluster.leader()).get("/v1/elections")
        return next(each for each in json.loads(response.body)["elections"] if each["name"] == self.name)

    def close(self):
        for process in self._started:
            process.kill()
            process.wait()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def three_agents(tmp_path_factory):
    async with PatientCluster(tmp_path_factory.mktemp("agents")) as cluster:
        yield cluster


@pytest.fixture
def wrappers(tmp_path, cluster):
    made = Wrappers(tmp_path, f"http://127.0.0.1:{cluster.agents[0].http_port}")
    yield made
    made.close()
    made.journal.assert_one_at_a_time()


@pytest.mark.parametrize("manner", ["plain", "stubborn", "forking"])
async def test_next_program_starts_when_the_last_one_has_stopped(wrappers, manner):
    first = wrappers.start(manner)
    run = await wrappers.next_run()
    wrappers.start()
    first.terminate()
    after = await wrappers.next_run(run)
    assert after.first - run.last < 2 * LEASE_S
    assert not alive(run.pid)
    first.wait(10)


@pytest.mark.parametrize("options", [(), ("--stop-signal", "quit")])
async def test_program_does_not_start_anew_when_all_pods_get_another_stop_signal(cluster, wrappers, options):
    """An image with `STOPSIGNAL SIGQUIT` is scaled to 0."""
    no_core = ("sh", "-c", 'ulimit -c 0; exec "$@"', "sh")
    holder = wrappers.start(command_prefix=no_core, options=options)
    await wrappers.next_run()
    standby = wrappers.start(options=options)

    async def has_standby():
        return bool((await wrappers.election(cluster))["waiting"])

    await cluster.until(has_standby, "the standby")
    for process in (standby, holder):
        process.send_signal(signal.SIGQUIT)
        await until(lambda process=process: process.poll() is not None, "the end of the wrapper")
    assert (standby.returncode, holder.returncode) == (0, 128 + signal.SIGQUIT)
    assert len(wrappers.journal.executions()) == 1


async def test_exit_code_is_that_of_the_command(wrappers):
    process = wrappers.start("fleeting")
    await until(lambda: process.poll() is not None, "the end")
    assert process.returncode == 7
    assert len(wrappers.journal.executions()) == 1


@pytest.mark.parametrize(("manner", "held"), [("fleeting", ["0.0"]), ("plain", [])])
async def test_only_a_failed_program_stays_in_the_metrics(cluster, wrappers, manner, held):
    process = wrappers.start(manner)
    if manner == "plain":
        await wrappers.next_run()
        process.terminate()
    await until(lambda: process.poll() is not None, "the wrapper to exit")
    page = (await (await cluster.leader()).get("/metrics")).body.decode()
    assert re.findall(rf'raftq_election_held{{election="{wrappers.name}"}} (.+)', page) == held


async def test_program_of_a_frozen_wrapper_stops_in_time(wrappers):
    watchdog = wrappers.start("stubborn")
    run = await wrappers.next_run()
    wrappers.start()
    candidate = children(watchdog.pid)[0]
    os.kill(candidate, signal.SIGSTOP)
    await wrappers.next_run(run)
    assert not alive(run.pid)


@USER_NAMESPACES.mark
async def test_restarted_container_ends_the_wait_for_the_lease(tmp_path, wrappers):
    container = wrappers.start(command_prefix=prefix(tmp_path), lease_s=LONG_LEASE_S)
    await until(lambda: bool(wrappers.journal.executions()), "a program", 90.0, every_s=0.05)
    run = wrappers.journal.executions()[-1]
    (first_process,) = children(container.pid)
    os.kill(first_process, signal.SIGKILL)
    container.wait(10)
    (termination_log,) = tmp_path.glob("pods/*/containers/worker/*")
    assert named_start(termination_log.read_text())  # so the kubelet's record would end the wait, too
    wrappers.start(command_prefix=prefix(tmp_path), lease_s=LONG_LEASE_S)
    # Before the lease is over.
    await until(lambda: wrappers.journal.executions()[-1].term > run.term, "the next program", 20.0)


@USER_NAMESPACES.mark
async def test_second_instance_of_a_container_waits_for_the_first(tmp_path, cluster, wrappers):
    """The kubelet may have lost the first one."""
    wrappers.start(command_prefix=prefix(tmp_path), lease_s=LONG_LEASE_S)
    await until(lambda: bool(wrappers.journal.executions()), "a program", 90.0, every_s=0.05)
    wrappers.start(command_prefix=prefix(tmp_path), lease_s=LONG_LEASE_S)

    (run,) = wrappers.journal.executions()

    async def waits():
        """An instance that took the first one for ended would have reported that before."""
        election = await wrappers.election(cluster)
        return election["token"] == run.term and bool(election["waiting"])

    await cluster.until(waits, "the second instance to wait")


@pytest.mark.long
async def test_program_that_hangs_is_replaced(wrappers):
    """Its own answers end with it, and the next one takes its port."""
    wrappers.start(health_check=True)
    run = await wrappers.next_run()
    wrappers.start(health_check=True)
    # The server logs a request before it answers. A program that never passed a check would get its start-up tries.
    await until(lambda: wrappers.log(0).count("GET / HTTP") >= 2, "the end of the first health check")
    os.kill(run.pid, signal.SIGSTOP)
    after = await wrappers.next_run(run, within_s=4 * INTERVAL_S * TRIES)
    assert after.first - run.last > INTERVAL_S * (TRIES - 2)
    assert not alive(run.pid)
    (reason,) = [line for line in wrappers.log(0).splitlines() if wrappers.health_url in line and "stopping" in line]
    assert re.search(rf"\b{TRIES}\b", reason)


@pytest.mark.parametrize("is_moved", [True, False])
async def test_program_that_ignores_sigterm_is_killed_when_its_time_is_over(cluster, wrappers, is_moved):
    """Whatever its lease is."""
    first = wrappers.start("stubborn", lease_s=LONG_LEASE_S)
    run = await wrappers.next_run()
    wrappers.start()
    leader = await cluster.leader()

    async def has_second_candidate():
        return bool((await wrappers.election(cluster))["waiting"])

    await cluster.until(has_second_candidate, "the second candidate")
    asked_at = boottime() / 1000
    if is_moved:
        moving = asyncio.create_task(
            leader.request("POST", f"/v1/elections/{wrappers.name}/move", b"{}", timeout_s=60.0)
        )
    else:
        first.terminate()
    await until(lambda: not alive(run.pid), "the end of the program")
    assert STOP_TIMEOUT_S * 0.8 < wrappers.journal.executions()[0].last - asked_at < LONG_LEASE_S / 2
    await wrappers.next_run(run)
    if is_moved:
        await moving


async def test_program_goes_on_when_the_leader_is_killed(cluster, wrappers):
    wrappers.start(lease_s=LONG_LEASE_S)
    run = await wrappers.next_run()
    for _ in range(2):
        leader = await cluster.leader()
        await leader.kill()
        await cluster.leader()
        leader.start()
        await cluster.all_ready()
    assert (await wrappers.next_run()).pid == run.pid


@pytest.fixture(scope="module")
def other_image(tmp_path_factory):
    """Root directory with nothing but the folder for other images."""
    USER_NAMESPACES.require()  # a container that forbids them does not let root create a mount namespace either
    C_COMPILER.require()
    root = tmp_path_factory.mktemp("image")
    command = [sys.executable, "tools/image/portable_folder.py", root / "raftq"]
    processes.run(command, check=True)
    compile_launcher(root / "raftq/raftq", "cc")
    # Of another C library, as far as a loader can see: it needs one that is not there.
    library = root / "iconv.so"
    shutil.copy(next((root / "raftq/lib").glob("libm.so*")), library)
    processes.run(["patchelf", "--add-needed", "libc.musl.so.1", library], check=True)
    root.chmod(0o755)
    return root


FIPS_ONLY = """
openssl_conf = start
[start]
alg_section = algorithms
[algorithms]
default_properties = fips=yes
"""
ENTER_IMAGE = """
import json, os, subprocess, sys
image, words, variables = json.loads(sys.argv[1])
subprocess.run(["mount", "--bind", "/proc", f"{image}/proc"], check=True)
os.chroot(image)
os.chdir("/")
os.setgroups([])
os.setgid(54321)
os.setuid(54321)
os.execve("/raftq/raftq", ["/raftq/raftq", "run", *words], variables)
"""
"""As a container does. The program `chroot` would load what `variables` say."""


def run_in(image, *words, **variables):
    """`raftq run` of the folder, by a user that the image does not know. Its mount ends with it."""
    (image / "proc").mkdir(exist_ok=True)
    arguments = json.dumps([str(image), words, {"PATH": "/usr/sbin:/usr/bin"} | variables])
    return processes.run(
        ["unshare", "--mount", sys.executable, "-c", ENTER_IMAGE, arguments],
        capture_output=True,
        text=True,
        check=False,
    )


@needs_root
async def test_folder_for_other_images_runs_without_python(other_image):
    done = await asyncio.to_thread(run_in, other_image, "--election", "jobs", "--", "/nowhere")
    assert done.returncode == 127
    assert done.stderr.startswith("raftq run: /nowhere")


@needs_root
async def test_program_of_an_image_that_preloads_a_library_gets_its_variables(other_image, cluster):
    """No interpreter of `raftq run` reads them. The loader of each process that does complains once."""
    server = f"http://127.0.0.1:{cluster.agents[0].http_port}"
    program = ("/raftq/bin/python3", "-I", "-c", "import os; print(sorted(os.environ.items()))")
    variables = {"LD_PRELOAD": "/nowhere.so", "LD_SDK_KEY": "a", "MALLOC_ARENA_MAX": "1", "PYTHONHOME": "/nowhere"}
    words = ("--election", "preloaded", "--server", server, "--lease", "5", "--", *program)
    done = await asyncio.to_thread(run_in, other_image, *words, **variables)
    assert done.returncode == 0, done.stderr
    assert set(variables.items()) <= set(ast.literal_eval(done.stdout))
    assert "_RAFTQ" not in done.stdout
    assert done.stderr.count("/nowhere.so") == 1


@pytest.fixture
def tls_agent(tmp_path, other_image):
    """Provide an agent that lets every wrapper run. Its CA is among the image's, in the file that Red Hat uses."""
    authority, context = ClusterAuthority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue(context, tmp_path)
    (other_image / "etc/pki/tls/certs").mkdir(parents=True)
    authority.replace(other_image / "etc/pki/tls/certs/ca-bundle.crt")
    agent = FakeAgent()
    agent.body = {"members": [], "namespace": "", "token": 1, "previous": None, "lease_ms": 30_000, "stop": False}
    accept = agent.server.get_request
    agent.server.get_request = lambda: (context.wrap_socket(accept()[0], server_side=True), ("127.0.0.1", 0))
    yield agent
    agent.close()


@needs_root
async def test_folder_for_other_images_speaks_tls(other_image, tls_agent, tmp_path):
    """The program exits when the health check has been sent. The image's OpenSSL configuration is unusable."""
    (other_image / "openssl.cnf").write_text(FIPS_ONLY)
    async with untrusted_server(tmp_path, on_request=(other_image / "checked").touch) as port:
        program = "import os, time\nfor _ in range(400): time.sleep(0.05); os.path.exists('/checked') and os._exit(7)"
        words = ("--election", "tls", "--server", f"https://{tls_agent.address}")
        words += ("--health-check", f"https://localhost:{port}/200", "--", "/raftq/bin/python3", "-I", "-c", program)
        done = await asyncio.to_thread(run_in, other_image, *words, OPENSSL_CONF="/openssl.cnf")
    assert done.returncode == 7, done.stderr


@needs_root
async def test_folder_for_other_images_is_smaller_than_25_mb(other_image, tmp_path):
    """The binaries count without symbols, as in the image, because this machine's may contain debug information."""
    folder = shutil.copytree(other_image / "raftq", tmp_path / "raftq")
    processes.run(["strip", folder / "bin/python3", *folder.rglob("*.so*")], check=True)
    assert sum(file.stat().st_size for file in folder.rglob("*") if file.is_file()) < 25_000_000


@needs_root
async def test_library_that_needs_another_c_library_does_not_prevent_the_start(other_image):
    done = await asyncio.to_thread(run_in, other_image, "--help", LD_PRELOAD="/iconv.so")
    assert (done.returncode, done.stderr) == (0, "")
