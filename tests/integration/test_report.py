"""`raftq report` about real agents that hold secrets, one of them away."""

import errno
import os
import re
import tarfile

from raftq_k8s.cli.demo.local_cluster import free_ports
from tests.support.agents.agent_process import run_command
from tests.support.agents.patient_cluster import PatientCluster

TOKEN, PEERS, HOOK, KEY, VALUE = (f"planted-{kind}-4711" for kind in ("token", "peers", "hook", "key", "value"))


async def test_report_has_everything_but_secrets(tmp_path, snapshot):
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "peers").write_text(PEERS)
    (closed_port,) = free_ports(1)
    settings = [
        *(
            "--profile",
            "steady",
            "--token-file",
            str(tmp_path / "token"),
            "--peer-secret-file",
            str(tmp_path / "peers"),
        ),
        *("--application-webhook", f"http://me:{HOOK}@127.0.0.1:{closed_port}/{HOOK}?key={HOOK}"),
    ]
    async with PatientCluster(tmp_path, arguments=settings) as cluster:
        leader = await cluster.leader()
        await cluster.all_ready()
        authorized = {"Authorization": f"Bearer {TOKEN}"}
        response = await leader.request("PUT", f"/v1/data/{KEY}", f'"{VALUE}"'.encode(), headers=authorized)
        assert response.status == 201
        away = next(agent for agent in cluster.agents if agent is not leader)
        await away.kill()
        output = await run_report(tmp_path, f"http://127.0.0.1:{leader.http_port}")

    snapshot(re.sub(r"[\d.,]+ [KM]?i?B\b", "SIZE", re.sub(r"\S*raftq-report-\S*\.gz", "FILE", output)))
    with tarfile.open(next(tmp_path.glob("raftq-report-*.tar.gz"))) as archive:
        files = {name.partition("/")[2]: archive.extractfile(name).read().decode() for name in archive.getnames()}
    assert [name for name, text in files.items() if "planted" in name + text] == []
    refused = os.strerror(errno.ECONNREFUSED).lower()
    assert f"  {away.name}: http://127.0.0.1:{away.http_port}: {refused}" in files["README.txt"]
    assert all(agent.name in files["status.txt"] for agent in cluster.agents)
    assert "raftq_term" in files[f"members/{leader.name}/metrics.txt"]
    assert '"application_webhook": "(set)"' in files[f"members/{leader.name}/settings.json"]
    assert re.search(rf"INFO +{leader.name} term \d+ leader ", files[f"members/{leader.name}/log.txt"])


async def run_report(folder, server):
    token = str(folder / "token")
    code, output, errors = await run_command("report", "--server", server, folder=folder, RAFTQ_TOKEN_FILE=token)
    assert (code, errors) == (0, "")
    return output
