"""The node proxies' objects and their nodes, as Kubernetes 1.34 writes them."""

from tests.support.cli.listed_routes import service
from tests.support.cli.stuck_objects import LABELS, RUNNING, condition, container, metadata, pod, unscheduled_pod

PROXY_LABELS = LABELS | {"app.kubernetes.io/name": "raftq-node-proxy"}


def proxy_service(name="raftq-leader-local", **spec):
    created = service(name, PROXY_LABELS)
    return created | {"spec": created["spec"] | {"internalTrafficPolicy": "Cluster"} | spec}


LOCAL_SERVICE = proxy_service(internalTrafficPolicy="Local")
FALLBACK_SERVICE = proxy_service(trafficDistribution="PreferSameNode")


def node(name, ready="True", **spec):
    status = {"conditions": [condition("Ready", ready)]}
    return {"metadata": {"name": name, "labels": {"name": name}}, "spec": spec, "status": status}


def daemon_set(wanted=0, **pod_spec):
    spec = {"selector": {"matchLabels": PROXY_LABELS}, "template": {"spec": pod_spec}}
    return {"metadata": metadata("raftq-node-proxy"), "spec": spec, "status": {"desiredNumberScheduled": wanted}}


def proxy(node_name, state=None, last_state=None, **fields):
    """Return a Ready node proxy, or an unready one whose container has this `state`."""
    created = pod(0, container(state or RUNNING, "raftq-proxy", last_state=last_state or {}, ready=state is None))
    created["spec"]["nodeName"] = node_name
    return created | {"metadata": metadata(f"proxy-on-{node_name}", labels=PROXY_LABELS, **fields)}


def pending(node_name, message, **fields):
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node_name]}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    own = metadata(f"proxy-for-{node_name}", labels=PROXY_LABELS, **fields)
    return unscheduled_pod(0, message) | {"metadata": own, "spec": {"affinity": affinity}}
