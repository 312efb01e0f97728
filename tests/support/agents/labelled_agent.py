"""Prefix of an agent's command that gives it a fake Kubernetes API: `python labelled_agent.py URL python -m …`."""

import runpy
import sys

from raftq_k8s.agent import operator_setup
from raftq_k8s.config.resolve import ResolvedConfig
from raftq_k8s.features.leader_services import namespace_cache
from raftq_k8s.features.leases import lease_controller, proof
from raftq_k8s.kube.client import KubeClient, KubeClientConfig

_url = sys.argv[1]


def _create_client(resolved: ResolvedConfig) -> KubeClient:
    return KubeClient(KubeClientConfig(_url, "test"))


operator_setup.create_client = _create_client
namespace_cache.RELIST_S = 1.0  # type: ignore[misc]  # the fake API has no watch of Services
lease_controller.RELIST_S = 1.0  # type: ignore[misc]
proof.SETTLED_S = 0.0  # type: ignore[misc]
del sys.argv[:4]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
