"""Reads the CPU and memory usage of a local agent from `/proc`."""

import os
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import LocalAgent


def cpu_s(agent: LocalAgent) -> float:
    """CPU time since the start of the process, in seconds."""
    fields = _proc(agent, "stat").rpartition(")")[2].split()
    user, system = int(fields[11]), int(fields[12])
    return (user + system) / os.sysconf("SC_CLK_TCK")


def rss_mib(agent: LocalAgent) -> float:
    return _mib(agent, "smaps_rollup", "Rss")


def pss_mib(agent: LocalAgent) -> float:
    """Resident memory, with shared pages divided among the processes that share them."""
    return _mib(agent, "smaps_rollup", "Pss")


def peak_rss_mib(agent: LocalAgent) -> float:
    return _mib(agent, "status", "VmHWM")


def _mib(agent: LocalAgent, file: str, field: str) -> float:
    for line in _proc(agent, file).splitlines():
        if line.startswith(f"{field}:"):
            return round(int(line.split()[1]) / 1024, 1)
    raise LookupError(field)


def _proc(agent: LocalAgent, file: str) -> str:
    assert agent.process is not None
    return Path(f"/proc/{agent.process.pid}/{file}").read_text()
