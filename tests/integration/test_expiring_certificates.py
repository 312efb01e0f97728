"""A real agent's log and `raftq doctor` announce expiring certificates, until they are renewed."""

import json

import pytest

from tests.support.agents.agent_process import JSON_LOG, logged, run_command
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.certificate_shapes import NAME, ROOT, leaf, write_secret
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("forked_agents")]


@pytest.mark.parametrize(("http_days", "code", "http_state"), [(2, 0, "warning"), (-1, 1, "error")])
async def test_expiry_is_announced_until_the_renewal(tmp_path, http_days, code, http_state):
    def issue(folder, days):
        return write_secret(tmp_path / folder, [leaf(ROOT, [NAME, "raftq-0"], days)], [ROOT])

    http, members = issue("http", http_days), issue("members", 2)
    arguments = [
        *("--http-tls-cert", http.certificate, "--http-tls-key", http.key, "--http-tls-ca", http.ca),
        *("--http-tls-server-name", NAME),
        *("--tls-cert", members.certificate, "--tls-key", members.key, "--tls-ca", members.ca),
    ]
    async with PatientCluster(tmp_path, 1, arguments=[*JSON_LOG, *map(str, arguments)]) as cluster:
        await cluster.all_ready()
        [agent] = cluster.agents

        async def doctor():
            code, output, _ = await run_command("doctor", "--json", "--server", agent.url, folder=tmp_path)
            return code, [each["state"] for each in json.loads(output)["findings"] if each["check"] == "certificates"]

        assert await doctor() == (code, [http_state, "warning"])
        await until(lambda: agent.log.read_text().count("RaftqCertificateExpiring.md") == 2, "both log lines")
        assert len(logged(agent, "ERROR")) == (1 if http_state == "error" else 0)
        issue("http", 90)
        issue("members", 90)
        assert await doctor() == (0, ["ok", "ok"])
