"""The command `raftq doctor`: chooses the checks that are possible from here, and runs them. No check changes anything.

In an agent's pod, the agent's settings are in the environment, so the checks of `environment.py` run too. Elsewhere
only the cluster is checked, over HTTP (`cluster.py`). If the cluster was chosen with a kubeconfig and has pods that are
not ready, `stuck_release` first looks for the cause in Kubernetes.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Annotated

import typer

from raftq_k8s.agent.config import AgentConfig
from raftq_k8s.cli.client_options import AsJson, Servers, TokenFile, diagnose_release
from raftq_k8s.cli.doctor.cluster import check_cluster
from raftq_k8s.cli.doctor.environment import (
    check_certificates,
    check_cpu,
    check_dns,
    check_kubernetes,
    check_peers,
    check_settings,
    check_volume,
)
from raftq_k8s.cli.findings import Finding, Severity, draw
from raftq_k8s.cli.output import Exit, Panel, fail, print_result

_CHECK_TIMEOUT_S = 15.0

commands = typer.Typer()


@commands.command(
    rich_help_panel=Panel.CLUSTER,
    epilog="no agent runs:   [bold]raftq --namespace raftq doctor[/]\n\n"
    "in a pod:        [bold]kubectl exec raftq-0 -- raftq doctor[/]\n\n"
    "from elsewhere:  [bold]raftq doctor --server http://localhost:7480[/]\n\n"
    "with settings:   [bold]raftq doctor -- --name raftq-0 --data /data --peers raftq-0=10.0.0.1:7400,…[/]",
)
def doctor(
    settings: Annotated[
        list[str] | None,
        typer.Argument(metavar="-- --SETTING VALUE…", help="Settings of the agent that are not in the environment."),
    ] = None,
    server: Servers = None,
    token_file: TokenFile = None,
    json: AsJson = False,
) -> None:
    """Find problems and say how to solve them. Nothing is changed.

    In an agent's pod: settings, volume, DNS, peers, certificates, Kubernetes
    rights. Everywhere: leader, voters, clocks, labels, stalls. With a kubeconfig:
    why pods do not start. The exit code is 1 if there is an error.
    """
    try:
        findings = asyncio.run(examine(server, token_file, settings or []))
    except KeyboardInterrupt:
        raise typer.Exit(fail("interrupted", Exit.INTERRUPTED)) from None
    print_result(json, {"findings": findings}, draw(findings))
    raise typer.Exit(Exit.FAILURE if any(finding.state is Severity.ERROR for finding in findings) else 0)


async def examine(servers: list[str] | None, token_file: Path | None, flags: Sequence[str]) -> tuple[Finding, ...]:
    """All findings. `flags`: settings of the agent that are not in the environment."""
    release = await diagnose_release()
    if release is not None and release.findings and not release.has_agents:
        return release.findings
    planned, finding = check_settings(flags)
    checks: list[tuple[str, Awaitable[Sequence[Finding]]]] = []
    if planned is not None:
        servers = _servers_to_ask(servers, planned.config)
        checks += [
            ("volume", asyncio.to_thread(check_volume, Path(planned.config.data))),
            ("cpu", asyncio.to_thread(check_cpu)),
            ("DNS", check_dns(planned)),
            ("peers", check_peers(planned)),
            ("certificates", check_certificates(planned)),
            ("kubernetes", check_kubernetes(planned)),
        ]
    checks.append(("cluster", check_cluster(servers, token_file)))
    found = await asyncio.gather(*(_with_timeout(name, check) for name, check in checks))
    findings = (finding, *(finding for findings in found for finding in findings))
    if release is None or not release.findings:
        return findings
    if any(each.state is Severity.ERROR for each in release.findings):  # this is why agents belong to no cluster yet
        findings = tuple(each for each in findings if each.check != "cluster")
    return release.findings + findings


def _servers_to_ask(given: list[str] | None, config: AgentConfig) -> list[str]:
    """The agent of this pod, unless --server names another."""
    host = config.http_host or "127.0.0.1"
    return given or [f"http://{f'[{host}]' if ':' in host else host}:{config.http_port}"]


async def _with_timeout(name: str, check: Awaitable[Sequence[Finding]]) -> Sequence[Finding]:
    try:
        async with asyncio.timeout(_CHECK_TIMEOUT_S):
            return await check
    except TimeoutError:
        return [Finding.error(name, f"no result within {_CHECK_TIMEOUT_S:g} s", "check the node itself")]
