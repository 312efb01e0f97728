"""Checks the values in the Secret `NAME-auth` by the agents' own rules. It needs no running agent."""

import asyncio
import time
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath

from raftq_k8s.agent.generated_names import generated_names
from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import agent_variable
from raftq_k8s.config.resolve import ResolvedConfig
from raftq_k8s.controllers import generated_ca, object_names
from raftq_k8s.controllers.auth_copies import ALWAYS, COPIES, READ_TOKEN, Values, read_files, without_empty
from raftq_k8s.controllers.auth_values import find_problems
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeNotFound
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.resources import SECRETS
from raftq_k8s.kube.verbs import KubeApi
from raftq_k8s.util.certificate_names import CLUSTER_DOMAIN, http_api_names
lazy from raftq_k8s.cli.remote.cluster import RemoteCluster

CREDENTIALS = "credentials"


async def check_credentials(planned: ResolvedConfig | None, remote: RemoteCluster | None) -> list[Finding]:
    """Check the Secret through the kubeconfig, or else its mount in this pod."""
    if remote is not None:
        return await remote.wait_for(check_secret(remote.api, remote.pods))
    return [] if planned is None else await asyncio.to_thread(check_mount, planned)


def check_mount(planned: ResolvedConfig) -> list[Finding]:
    config = planned.config
    if not config.auth_secret:
        return []
    keys = _used_keys([config.admin_token_file, config.metrics_token_file])
    values = read_files({key: Path(config.auth_secret, key) for key in keys})
    return list(_judge(planned.auth_secret_name, values, generated_names(planned)))


async def check_secret(api: KubeApi, pods: Sequence[Pod]) -> list[Finding]:
    """Check the Secret that the agents in `pods` use."""
    pod = next((each for each in pods if agent_variable(each, "RAFTQ_AUTH_SECRET")), None)
    if pod is None:
        return []
    statefulset = pod.metadata.name.rpartition("-")[0]
    name = agent_variable(pod, "RAFTQ_AUTH_SECRET_NAME") or object_names.auth_secret(statefulset)
    try:
        data = (await api.get(SECRETS, name)).data or {}
    except KubeNotFound:  # it has no value to refuse
        return []
    except KubeError as error:
        reason = f"your account may not read the Secret {name}" if isinstance(error, KubeForbidden) else error
        return [Finding.skipped(CREDENTIALS, f"not checked: {reason}")]
    keys = _used_keys([agent_variable(pod, f"RAFTQ_{kind}_TOKEN_FILE") for kind in ("ADMIN", "METRICS")])
    values = {key: value for key, value in without_empty(data).items() if key in keys}
    names = _certificate_names(pod, statefulset, api.namespace) if generated_ca.may_have_copy(pod) else []
    return list(_judge(name, values, names))


def _used_keys(token_files: Sequence[str]) -> set[str]:
    used = {PurePosixPath(file).name for file in token_files}
    return {*ALWAYS, READ_TOKEN, *generated_ca.KEYS, *(key for key, file in COPIES.items() if file in used)}


def _certificate_names(pod: Pod, statefulset: str, namespace: str) -> list[str]:
    """Return the names that the agent's certificate is sure to have. Only the agent can detect the cluster's domain."""
    domain = agent_variable(pod, "RAFTQ_CLUSTER_DOMAIN")
    names = http_api_names(statefulset, namespace, domain or CLUSTER_DOMAIN)
    return [*(each for each in names if domain or not each.endswith(CLUSTER_DOMAIN)), "127.0.0.1", "::1"]


def _judge(secret: str, values: Values, names: Sequence[str]) -> Iterator[Finding]:
    for problem in find_problems(values, names, time.time()):
        check = "certificates" if problem.keys == generated_ca.KEYS else CREDENTIALS
        yield Finding.error(check, f"Secret {secret} {problem.found}", problem.remedy)
