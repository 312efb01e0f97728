"""Where the pages of local agents are."""

from raftq_k8s.cli.demo.local_cluster import LocalAgent


def page_of(agent: LocalAgent) -> str:
    return f"http://127.0.0.1:{agent.http_port}/ui"
