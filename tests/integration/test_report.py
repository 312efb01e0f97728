"""`raftq report` about real agents that hold secrets, one of them away."""

import tarfile

from raftq_k8s.cli.local_cluster import LocalCluster
from tests.support.agents.agent_process import run_command

TOKEN, PEERS, HOOK, KEY, VALUE = (f"planted-{kind}-4711" for kind in ("token", "peers", "hook", "key", "value"))


async def test_report_has_everything_but_secrets(tmp_path):
    (tmp_path / "token").write_text(TOKEN)
    (tmp_path / "peers").write_text(PEERS)
    settings = [
        *("--profile", "fast", "--token-file", str(tmp_path / "token"), "--peer-secret-file", str(tmp_path / "peers")),
        *("--application-webhook", f"http://me:{HOOK}@127.0.0.1:9/{HOOK}?key={HOOK}"),
    ]
    async with LocalCluster(tmp_path, arguments=settings) as cluster:
        leader = await cluster.leader()
        await cluster.all_ready()
        authorized = {"Authorization": f"Bearer {TOKEN}"}
        response = await leader.request("PUT", f"/v1/data/{KEY}", f'"{VALUE}"'.encode(), headers=authorized)
        assert response.status == 201
        away = next(agent for agent in cluster.agents if agent is not leader)
        await away.kill()
        output = await run_report(tmp_path, f"http://127.0.0.1:{leader.http_port}")

    assert "Read it before you publish it" in output
    with tarfile.open(next(tmp_path.glob("raftq-report-*.tar.gz"))) as archive:
        files = {name.partition("/")[2]: archive.extractfile(name).read().decode() for name in archive.getnames()}
    assert [name for name, text in files.items() if "planted" in name + text] == []
    assert f"  {away.name}: http://127.0.0.1:{away.http_port}: connection refused" in files["README.txt"]
    assert "3 voters" in files["status.txt"]
    assert "raftq_term" in files[f"members/{leader.name}/metrics.txt"]
    assert '"application_webhook": "(set)"' in files[f"members/{leader.name}/settings.json"]
    assert f"{leader.name} is elected leader" in files[f"members/{leader.name}/log.txt"]


async def run_report(folder, server):
    token = str(folder / "token")
    code, output, errors = await run_command("report", "--server", server, folder=folder, RAFTQ_TOKEN_FILE=token)
    assert (code, errors) == (0, "")
    return output
