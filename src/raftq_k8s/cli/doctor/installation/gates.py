"""Explains why a pod is not ready although its containers are. The usual cause is a readiness gate.

The controllers of cloud load balancers add a gate to new pods, which waits until the pod passes the load balancer's
health check. If only the leader passes that check, no follower is Ready, so the leader has no successor.
"""

from raftq_k8s.cli.common.suggestions import ANY_CLUSTER
from raftq_k8s.cli.doctor.installation.issue import WAITS, Issue
from raftq_k8s.kube.objects import Pod

_LOAD_BALANCERS = (
    "target-health.elbv2.k8s.aws/",
    "target-health.alb.ingress.k8s.aws/",
    "cloud.google.com/load-balancer-neg-ready",
)
"""How the gates of the AWS Load Balancer Controller, of its predecessor and of GKE begin."""


def check_gates(pod: Pod) -> Issue:
    """Return the problem of an unready pod whose containers are all ready."""
    passed = {each.type for each in pod.status.conditions if each.status == "True"}
    gates = [each.condition_type for each in pod.spec.readiness_gates if each.condition_type not in passed]
    describe = ANY_CLUSTER.kubectl("describe pod POD")
    if not gates:
        return Issue(WAITS, "the pod is not ready, although its containers are", f"check its node: {describe}")
    found = f"the readiness gate {' and '.join(gates)} keeps the pod unready, which blocks failovers and rollouts"
    if not any(each.startswith(_LOAD_BALANCERS) for each in gates):
        return Issue(WAITS, found, f"check the controller that sets this condition: {describe}")
    advice = (
        "the gate waits until the pod passes a load balancer's health check, which is normal for a new pod. If only "
        "the leader can pass that check, as with /is-leader, change the health check or the backend as described in "
        "docs/expose.md#use-a-cloud-load-balancer"
    )
    return Issue("gate", found, advice)
