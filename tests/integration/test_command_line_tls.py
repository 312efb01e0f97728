"""Commands reach every member of a cluster that accepts only TLS, although no certificate names an IP address."""

import json
import tarfile

import pytest

from raftq_k8s.client import Client
from tests.support.agents.agent_process import run_command
from tests.support.agents.http_tls import HttpCertificate
from tests.support.agents.patient_cluster import PatientCluster

pytestmark = pytest.mark.slow


async def test_commands_follow_the_addresses_of_members_with_tls(tmp_path):
    certificate = HttpCertificate(tmp_path / "tls")
    ca = str(certificate.ca)
    async with PatientCluster(
        tmp_path, arguments=["--profile", "steady", *certificate.arguments(only=True)]
    ) as cluster:
        await cluster.all_ready()
        urls = {agent.name: f"https://localhost:{agent.http_port}" for agent in cluster.agents}
        async with Client(list(urls.values()), ca_file=ca) as client:
            leader = (await client.leader()).id
        follower = next(url for name, url in urls.items() if name != leader)

        async def output_of(*arguments):
            code, output, errors = await run_command(*arguments, "--server", follower, "--ca-file", ca, folder=tmp_path)
            assert errors == ""
            return code, output

        _, output = await output_of("doctor", "--json")
        checks = {each["check"] for each in json.loads(output)["findings"]}
        assert "voters" in checks
        assert "http" not in checks  # this finding lists the members that cannot be reached
        assert (await output_of("report", "report.tar.gz"))[0] == 0
        assert (await output_of("elections"))[0] == 0
        assert (await output_of("bench", "gets", "--clients", "1", "--seconds", "0.1"))[0] == 0
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        assert {name.split("/")[-2] for name in archive.getnames() if name.endswith("/log.txt")} == urls.keys()
