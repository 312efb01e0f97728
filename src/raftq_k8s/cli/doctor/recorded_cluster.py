"""Checks that the bootstrap ConfigMap records the leader's cluster.

A cluster keeps serving if the ConfigMap records an unrelated one, but its term is no longer recorded. A cluster that a
recovery has replaced serves no data.
"""

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER
from raftq_k8s.cli.doctor.installation.issue import WAIT_FOR_POD, with_commands
from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap, removal_arguments
from raftq_k8s.status.verdict.facts import ClusterView

CHECK = "bootstrap"
_RECORDED_WITHIN_S = 30.0
"""Seconds that a new leader may take to record its cluster."""
_SAVE_BOTH = (
    f"To stop the agents and save the data of both clusters, run {ANY_CLUSTER.raftq('salvage DIR')} (see "
    "docs/recovery.md#two-clusters-exist)"
)


def check_recorded_cluster(found: BootstrapConfigMap, view: ClusterView) -> Finding | None:
    """Return a finding if the ConfigMap records another cluster than the leader's. Otherwise return `None`."""
    if view.leader is None or found.record is None or found.record.cluster == view.cluster:
        return None
    recorded = found.record.cluster
    conflict = f"ConfigMap {found.name} records cluster {recorded}, but {view.leader} leads cluster {view.cluster}"
    is_replaced = view.cluster in found.recovered_from
    if not is_replaced and view.leader_for_s is not None and view.leader_for_s < _RECORDED_WITHIN_S:
        return Finding.warning(CHECK, conflict, f"a new leader may have yet to record its cluster, so {WAIT_FOR_POD}")
    if running := [name for name, cluster in view.other_clusters.items() if cluster == recorded]:
        advice = (
            f"do not change the ConfigMap while cluster {recorded} runs in {', '.join(running)}. First choose the "
            f"cluster to keep. {_SAVE_BOTH}"
        )
        return Finding.error(CHECK, conflict, advice)
    if is_replaced:
        conflict += ", which a recovery has replaced"
    advice = (
        f"cluster {recorded} may only be stopped, and may have newer data. {_SAVE_BOTH}. To keep cluster "
        f"{view.cluster}, first make sure that no member of cluster {recorded} can return with its volume. Then let "
        "the leader record its cluster:"
    )
    command = ANY_CLUSTER.kubectl(removal_arguments(found, view.cluster))
    return Finding.error(CHECK, conflict, with_commands(advice, [command]))
