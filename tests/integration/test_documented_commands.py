"""The commands in the documentation work as they stand there."""

import ast
import asyncio
import os
import re
import subprocess
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from unittest.mock import DEFAULT, AsyncMock, Mock
from uuid import uuid4

import pytest
import pytest_asyncio
import yaml
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from raftq_k8s.cli.demo.local_cluster import HOST, free_ports
from raftq_k8s.client import Client, NotLeaderInTerm, State, StorageFull, Unauthorized, Unavailable
from tests.support import processes
from tests.support.agents.forked_shell_command import forked_raftq
from tests.support.agents.http_tls import HttpCertificate
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.deploy.rendered_chart import FAST_HELM
from tests.support.documented_commands import EXCEPTIONS, blocks, command_blocks, documented_file, values_blocks
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import CURL, HELM
from tests.support.waiting import until

SCRIPTS: dict[str, str] = {}
"""By page, all commands that run here."""
for each in command_blocks():
    if not any(each.matches(place) for place in EXCEPTIONS):
        SCRIPTS[each.page] = SCRIPTS.get(each.page, "") + each.commands + "\n"

NEED_HELM = {page for page, script in SCRIPTS.items() if "without_operator.py" in script}


@HELM.mark
@pytest.mark.parametrize("page", sorted({block.page for block in values_blocks()}))
def test_chart_accepts_the_values_file_after_each_step_of_the_page(page: str, tmp_path: Path) -> None:
    """Helm merges the blocks as a reader does, who edits the keys that the file already has."""
    command = ["helm", "template", "raftq", str(REPOSITORY / "deploy/helm/raftq")]
    for step, block in enumerate(each for each in values_blocks() if each.page == page):
        (tmp_path / f"{step}.yaml").write_text(block.text)
        command += ["--values", f"{step}.yaml"]
        if "nodeProxy:" in block.text:  # the reader's Helm has the cluster, from which the chart chooses this value
            command.append("--set=networkPolicy.allowExternal=true")
        rendered = processes.run(command, cwd=tmp_path, env=os.environ | FAST_HELM, capture_output=True, text=True)
        assert rendered.returncode == 0, f"{block.text}\n{rendered.stderr}"


PRELUDE = """
set -euo pipefail -m
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
curl() {
    if [ "$1" = --fail ]; then shift; fi  # curl rejects it beside --fail-with-body, which fails in the same cases
    case " $* " in
        *" -N "*) timeout 2 curl --silent --fail "$@" || [ $? = 124 ] ;;  # a stream that does not end
        *) command curl --silent --show-error --fail-with-body --location --retry 60 --retry-all-errors \
            --retry-delay 1 "$@" ;;
    esac
}
revision() {  # of a key, which is written first
    curl -X PUT -d 0 "http://raftq:7480/v1/data/$1" | sed 's/[^0-9]*\\([0-9]*\\).*/\\1/'
}
export TOKEN=none
"""
PREPARED = {
    "docs/backup.md": "raftq data put saved 1  # an empty backup is refused",
    "docs/tls.md": "touch raftq-ca.crt new-ca.crt",
    "docs/keep-state.md": "export TMPDIR=/tmp",
    "docs/data.md": "raftq transfer raftq-0 || true  # a transaction with a term needs the leader",
    "docs/http.md": "raftq transfer raftq-0 || true  # so that it can be transferred to raftq-2",
    "docs/storage.md": "raftq snapshot save backup && raftq snapshot restore backup --data /data --name raftq-0",
}
"""What must be there before the commands of a page run."""
EXAMPLES = {
    "docs/keep-state.md": {"--name a-0": "--name a-0 --raft-port 7400 --http-port 7480", "--retry 5 ": ""},
    "docs/data.md": {'"revision": 22': "\"revision\": '$(revision shape)'"},
    "docs/http.md": {"after=17": "after='$(revision locks/b)'"},
}
"""Numbers that are only examples, and what has their value here."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory):
    """Three voters, and a learner that may be removed."""
    settings = ("--profile", "steady", "--initial-cluster-size", "3", "--max-voters", "3")
    async with PatientCluster(tmp_path_factory.mktemp("agents"), 4, settings) as cluster:
        await cluster.leader()
        await cluster.all_ready()
        yield cluster


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.xdist_group("documented-commands")
@CURL.mark
@pytest.mark.parametrize("page", [pytest.param(page, marks=HELM.mark if page in NEED_HELM else ()) for page in SCRIPTS])
async def test_commands_of_the_page_work(page, cluster, tmp_path):
    ports = {7480: cluster.agents[0].http_port}
    starts_agents = page in ("docs/keep-state.md", "docs/optional/without-kubernetes.md")
    if starts_agents:
        ports = dict(zip((7400, 7401, 7402, 7480, 7481, 7482, 8080), free_ports(7), strict=True))
    for name in (".venv", "examples", "deploy"):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    script = PRELUDE + PREPARED.get(page, "") + "\n" + SCRIPTS[page]
    for example, value in EXAMPLES.get(page, {}).items():
        assert example in script
        script = script.replace(example, value)
    script = re.sub(r"\b(raftq|raftq-leader|localhost):7480\b", f"{HOST}:7480", script)
    script = re.sub(r"\b(74[08][0-2]|8080)\b", lambda port: str(ports.get(int(port[0]), port[0])), script)
    script = re.sub(r"(?<=[ =])/(data|tmp)\b", str(tmp_path / "files"), script)
    (tmp_path / "files").mkdir()
    own = {key: value for key, value in os.environ.items() if not key.startswith(("RAFTQ_", "KUBERNETES_"))}
    async with forked_raftq() as raftq:
        setup = "source .venv/bin/activate\n" if starts_agents else raftq  # the script could not kill a fork
        process = await processes.create_subprocess_exec(
            *("bash", "-c", setup + script),
            cwd=tmp_path,
            env=own | {"RAFTQ_SERVER": f"http://{HOST}:{ports[7480]}"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        output, _ = await process.communicate()
    assert process.returncode == 0, f"{script}\n{output.decode()}"


class _Printed(Exception):
    """Ends an example that would watch for ever."""


def _print(*_: object) -> None:
    raise _Printed


CHART_POD = documented_file("values.yaml, for the token and the CA")
CLIENT_POD = documented_file("in a client's pod, for the token and the CA")


def test_guide_and_example_mount_the_token_and_the_ca_in_the_same_way():
    example = yaml.safe_load((REPOSITORY / "examples/tickets/values.yaml").read_text())
    [volume], [container] = CLIENT_POD["volumes"], CLIENT_POD["containers"]
    assert (CHART_POD["extraVolumes"], CHART_POD["extraContainers"]) == ([volume], [container])
    assert volume in example["extraVolumes"]
    assert container["volumeMounts"][0] in example["extraContainers"][0]["volumeMounts"]


class ClientPod:
    """Has the files that the guide's volume provides, and an agent that needs the token and serves TLS."""

    def __init__(self, folder: Path, port: int) -> None:
        self._folder = folder
        self._port = port

    async def run(self, text: str, **names: object) -> dict[str, object]:
        """Run an example with this pod's paths and addresses, and return its variables."""
        [mount] = CLIENT_POD["containers"][0]["volumeMounts"]
        text = text.replace(mount["mountPath"], str(self._folder))
        text = re.sub(r"\b(raftq|localhost):7480\b", f"localhost:{self._port}", text)
        if running := eval(compile(text, "example", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names):
            await running
        return names

    def client(self) -> Client:
        return Client(f"http://{HOST}:{self._port}", token=self._folder / "token")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def pod(tmp_path_factory):
    agents, mounted = tmp_path_factory.mktemp("agent"), tmp_path_factory.mktemp("mounted")
    certificate = HttpCertificate(agents / "tls")
    (agents / "token").write_text("the-token\n")
    secret = {"token": agents / "token", "ca.crt": certificate.ca}
    for item in CLIENT_POD["volumes"][0]["secret"]["items"]:
        (mounted / item["path"]).symlink_to(secret[item["key"]])
    async with PatientCluster(agents, 1, ("--token-file", str(secret["token"]), *certificate.arguments())) as cluster:
        yield ClientPod(mounted, (await cluster.leader()).http_port)


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.xdist_group("documented-commands")
@pytest.mark.slow
async def test_both_clients_of_the_security_guide_can_read(pod):
    [text] = python_of("docs/security.md")
    for line in text.splitlines():
        names = await pod.run(f"client = {line}", Client=Client, Path=Path)
        assert await names["client"].get("absent") is None


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.xdist_group("documented-commands")
@pytest.mark.slow
async def test_examples_of_the_client_work(pod):
    async with pod.client() as client:
        counter, request = await client.put("counter", 7), await client.put("request", "me")
        for text in python_of("docs/client.md"):
            text = text.replace("if_revision=7", f"if_revision={counter.revision}")
            text = text.replace('"request", 41', f'"request", {request.revision}')
            writing = asyncio.create_task(_write_continuously(client))
            try:
                await pod.run(text, client=client, print=_print)
                assert "async for" not in text
            except _Printed:
                pass
            finally:
                writing.cancel()


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.xdist_group("documented-commands")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "key", "value"), [("README.md", "seat/7", "ann"), ("docs/keep-state.md", "order/ann", 1)]
)
async def test_example_of_state_stores_its_key(pod, page, key, value):
    await pod.run(python_of(page)[0], Client=Client, State=State, Path=Path)
    assert (await pod.client().get(key)).value == value


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.xdist_group("documented-commands")
@pytest.mark.slow
async def test_readme_books_each_seat_for_one_guest_of_any_type(pod):
    names = await pod.run(python_of("README.md")[0], Client=Client, State=State, Path=Path)
    guests = ["ann", uuid4(), 7]
    for first in range(len(guests)):
        calls = [
            names["state"].run(names["book"], f"row/{first}", guest) for guest in 2 * (guests[first:] + guests[:first])
        ]
        assert await asyncio.gather(*calls) == 2 * [True, False, False]


def python_of(page):
    return [block.text for block in blocks() if (block.page, block.language) == (page, "python")]


@pytest.mark.slow
@pytest.mark.usefixtures("forked_agents")
async def test_loop_over_watch_leader_survives_an_agent_that_starts_late_and_restarts(tmp_path, caplog):
    (text,) = [text for text in python_of("docs/client.md") if "watch_leader" in text]
    code = compile(text, "docs/client.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    seen = []
    async with PatientCluster(tmp_path, members=1) as cluster:
        (agent,) = cluster.agents
        await agent.kill()
        client = Client(agent.url)
        client.watch_leader = partial(client.watch_leader, reconnect_timeout_s=0.2)  # shortens both time limits
        async with client, asyncio.TaskGroup() as tasks:
            example = tasks.create_task(eval(code, {"client": client, "print": seen.append}))
            for event in ("the late start", "the restart"):
                await until(lambda: any(record.name == "root" for record in caplog.records), "the loop's warning")
                assert seen[-1] is None
                agent.start()
                await until(lambda: seen[-1] and seen[-1].is_me, f"the leader after {event}")
                caplog.clear()
                await agent.kill()
            example.cancel()


@pytest.fixture
def queue_of_the_guide():
    names = {"State": State, "raftq": Client()}
    exec("\n".join(python_of("docs/keep-state.md")[1:]), names)
    return names


@pytest.mark.parametrize(
    ("order", "error", "status", "logged"),
    [
        ("ann", None, 200, []),
        ("ann", NotLeaderInTerm(""), 503, []),
        ("ann", Unavailable("down"), 503, ["WARNING"]),
        ("x" * 600, None, 500, ["ERROR"]),
    ],
    ids=["leader", "follower", "outage", "long key"],
)
async def test_handler_of_the_guide_asks_for_a_retry_only_after_a_temporary_error(
    queue_of_the_guide, caplog, order, error, status, logged
):
    guide = queue_of_the_guide
    exec(python_of("docs/keep-state.md")[0].partition("async with")[0], guide)
    guide["state"] = Mock(run=AsyncMock(wraps=State.in_memory().run, side_effect=error))
    app = web.Application()
    app.router.add_put("/orders/{order}", guide["put_order"])
    caplog.set_level("WARNING")
    async with TestClient(TestServer(app)) as http, http.put(f"/orders/{order}") as response:
        assert response.status == status
        assert (response.headers.get("Connection") == "close") == (status != 200)
    assert [record.levelname for record in caplog.records] == logged
    caplog.clear()


def test_unit_test_of_the_guide_passes(queue_of_the_guide):
    queue_of_the_guide["test_expired_job_goes_to_the_end_of_the_queue"]()


@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.xdist_group("documented-commands")
@pytest.mark.slow
async def test_pages_of_the_guide_have_every_invoice(cluster, queue_of_the_guide):
    client = queue_of_the_guide["raftq"] = Client((await cluster.leader()).url)
    await client.patch({f"invoice/{name}/{number:06}": number for number in range(70) for name in ("ann", "anna")})
    first, after = await queue_of_the_guide["invoices"]("ann", "")
    assert first == list(range(69, 19, -1))
    assert await queue_of_the_guide["invoices"]("ann", after) == (list(range(19, -1, -1)), None)


async def test_loop_of_the_guide_outlives_errors_and_performs_each_expired_job(queue_of_the_guide, caplog):
    guide = queue_of_the_guide
    state = guide["any_pod"] = State.in_memory()
    for job in range(70):
        await state.run(guide["submit"], job, job)
        await state.run(guide["claim"], now=0)
    failures = [NotLeaderInTerm(""), Unavailable("down"), Unauthorized("wrong token"), KeyError]
    guide["state"] = Mock(run=AsyncMock(wraps=state.run, side_effect=chain(failures, repeat(DEFAULT))))
    guide["asyncio"] = Mock(sleep=AsyncMock(side_effect=[None, None, None, None, asyncio.CancelledError]))
    perform = AsyncMock()
    with pytest.raises(asyncio.CancelledError):
        await guide["work"](perform, asyncio.Event())
    assert [record.levelname for record in caplog.records] == ["WARNING", "ERROR", "ERROR"]
    assert [call.args[0] for call in perform.await_args_list] == list(range(70))
    assert await state.run(lambda data: data.keys()) == {}


async def test_loop_of_the_guide_finishes_its_job_and_claims_no_other_when_it_is_stopped(queue_of_the_guide):
    guide = queue_of_the_guide
    state = guide["state"] = guide["any_pod"] = State.in_memory()
    for job in "ab":
        await state.run(guide["submit"], job, "payload")
    stopping = asyncio.Event()
    await guide["work"](AsyncMock(side_effect=lambda _: stopping.set()), stopping)
    assert list(await state.run(lambda data: data.keys())) == ["pending/b"]


def test_late_worker_of_the_guide_does_not_finish_the_claim_of_another(queue_of_the_guide):
    guide = queue_of_the_guide
    state = State.in_memory()
    state.run_sync(guide["submit"], "a", "payload")
    late = state.run_sync(guide["claim"], now=0)
    state.run_sync(guide["requeue"], now=60)
    current = state.run_sync(guide["claim"], now=60)
    for claim, left in (late, ["claimed/a"]), (current, []):
        state.run_sync(guide["finish"], *claim)
        assert list(state.run_sync(lambda data: data.keys())) == left


def test_queue_of_the_guide_drains_a_full_document(queue_of_the_guide):
    guide = queue_of_the_guide
    state = State.in_memory()
    state.run_sync(guide["submit"], "a", "payload")
    document = state._store._document
    document.limit_bytes = document.size_bytes
    with pytest.raises(StorageFull):
        state.run_sync(guide["submit"], "b", "payload")
    now = 1_800_000_000.123456
    state.run_sync(guide["claim"], now)
    state.run_sync(guide["requeue"], now + 60)
    state.run_sync(guide["finish"], *state.run_sync(guide["claim"], now + 60))
    assert state.run_sync(lambda data: data.keys()) == {}


async def _write_continuously(client: Client) -> None:
    while True:
        await client.put("changing", 0)
        await asyncio.sleep(0.05)
