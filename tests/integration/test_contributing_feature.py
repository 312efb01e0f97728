"""The example feature of docs/design/extending.md needs one folder, and two lines outside it."""

import contextlib
import os
import re
import shutil
import sys

import aiohttp
import pytest

from raftq_k8s.cli.demo.local_cluster import free_ports
from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.waiting import until


@pytest.fixture
def agent(tmp_path):
    """Add the example to a copy of the package, and run an agent from that copy. Yield its process and URL."""
    section = (REPOSITORY / "docs/design/extending.md").read_text().partition("## Add a feature")[2]
    code, import_line, entry = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)[:3]
    package = shutil.copytree(REPOSITORY / "src" / "raftq_k8s", tmp_path / "raftq_k8s")
    (folder := package / "features" / "ticks").mkdir()
    (folder / "__init__.py").touch()
    (folder / "feature.py").write_text(code)
    listing = package / "agent" / "features.py"
    listing.write_text(re.sub(r"(?s)(\nFEATURES = \(.*?\n)\)", rf"{import_line}\1{entry})", listing.read_text()))
    (data := tmp_path / "data").mkdir()
    raft, http = free_ports(2)
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "agent", "--name=a-0", f"--data={data}"]
    command += ["--kubernetes=off", f"--peers=a-0=127.0.0.1:{raft}", f"--raft-port={raft}", f"--http-port={http}"]
    command += ["--raft-host=127.0.0.1", "--http-host=127.0.0.1"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
    with processes.Popen(command, env=environment | {"PYTHONPATH": str(tmp_path)}) as process:
        yield process, f"http://127.0.0.1:{http}"
        process.kill()


@pytest.mark.long
@pytest.mark.slow
async def test_example_has_a_controller_a_route_and_a_metric(agent):
    process, url = agent
    async with aiohttp.ClientSession(url, raise_for_status=True) as http:

        async def ticks():
            assert process.poll() is None, "the agent has exited"
            with contextlib.suppress(aiohttp.ClientConnectionError):
                return (await (await http.get("/v1/ticks")).json())["ticks"]

        await until(ticks, "the first tick")
        metrics = await (await http.get("/metrics")).text()
        document = await (await http.get("/v1/openapi.json")).json()
    assert re.search(r"^example_ticks_total [1-9]", metrics, re.MULTILINE)
    assert document["paths"]["/v1/ticks"]["get"]["summary"] == "Get the number of ticks"
