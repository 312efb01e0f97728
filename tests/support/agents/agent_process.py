"""Helpers for tests with agents as processes."""

import asyncio
import json
import os
import subprocess
import sys
from tempfile import TemporaryFile
from typing import NamedTuple

from raftq_k8s.cli import local_cluster
from raftq_k8s.cli.certs import issue_certificate, load_or_create_authority
from raftq_k8s.client.http import NoResponse, RequestNotSent
from raftq_k8s.release import release

ONE_LEADER = ("--heartbeat-ms", "250", "--minimum-election-timeout-ms", "4000", "--maximum-election-timeout-ms", "8000")
"""For agents whose leader must not change while a test runs, even if the machine stands still for some seconds."""
REJOIN_S = 150.0
"""Limit for a member with another volume. Each new leader first waits until the previous incarnation has been silent
for ten seconds, and a busy machine changes leaders often."""


async def put(agent, key, value):
    return await agent.request("PUT", f"/v1/data/{key}", json.dumps(value).encode(), timeout_s=20.0)


async def has(agent, key, value):
    try:
        answer = await agent.get(f"/v1/data/{key}?consistency=local")
    except (RequestNotSent, NoResponse):
        return False
    return answer.status == 200 and json.loads(answer.body) == value


async def status_of(agent):
    """Its status, once it responds. A busy machine may not respond within the second that `agent.status` waits."""
    async with asyncio.timeout(60):
        while (status := await agent.status()) is None:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        return status


class Ended(NamedTuple):
    code: int
    output: str
    errors: str


async def run_command(*arguments, folder=None, **environment):
    """Run `raftq` with these arguments. It inherits no settings."""
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("RAFTQ_")}
    command = [sys.executable, "-m", "raftq_k8s.cli.main", *map(str, arguments)]
    with TemporaryFile() as output, TemporaryFile() as errors:
        process = local_cluster.start_process(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=errors, env=inherited | environment, cwd=folder
        )
        code = await asyncio.to_thread(process.wait, 120)
        output.seek(0)
        errors.seek(0)
        return Ended(code, output.read().decode(), errors.read().decode())


async def fails_to_start(complaint, *arguments, **environment):
    """Whether an agent with these arguments ends with exit code 2 and one line that contains `complaint`. Its log may
    have begun by naming the release."""
    code, output, errors = await run_command("agent", *arguments, **environment)
    assert code == 2, errors
    *log, message = errors.splitlines()
    assert all(line.endswith(f"raftq {release()}") for line in log), errors
    assert complaint in message
    assert output == ""
    return True


def create_certificates(pki, days):
    """For three members, by the authority in the folder `pki`. It creates the authority at the first call."""
    pki.mkdir(exist_ok=True)
    authority = load_or_create_authority(pki)
    for member in ("raftq-0", "raftq-1", "raftq-2"):
        issue_certificate(authority, pki / member, [member], days)


def use_tls(cluster, pki):
    for agent in cluster.agents:
        mine = pki / agent.name
        for setting, file in (("--tls-cert", "tls.crt"), ("--tls-key", "tls.key"), ("--tls-ca", "ca.crt")):
            agent.arguments += (setting, str(mine / file))
