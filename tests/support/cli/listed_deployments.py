"""Deployments and what is beside them, as the API returns them: with defaults, and with who has written what."""

import copy

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
LIVENESS = {
    "httpGet": {"path": "/health", "port": "web", "scheme": "HTTP"},
    "timeoutSeconds": 1,
    "periodSeconds": 10,
    "successThreshold": 1,
    "failureThreshold": 3,
}


def container(name="jobs", **fields):
    """Without the fields that are `None`."""
    known = {
        "name": name,
        "image": "example/jobs:1",
        "command": ["python3", "-u", "jobs.py"],
        "resources": {"limits": {"memory": "256Mi"}, "requests": {"cpu": "100m"}},
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
        "imagePullPolicy": "IfNotPresent",
        "securityContext": {"allowPrivilegeEscalation": False, "runAsUser": 1000},
    }
    return {field: value for field, value in (known | fields).items() if value is not None}


def written_by(manager, name="jobs", operation="Update"):
    """Entry of `managedFields` of a tool that has written this container."""
    containers = {f'k:{{"name":"{name}"}}': {".": {}, "f:image": {}, "f:name": {}}}
    fields = {"f:spec": {"f:template": {"f:spec": {"f:containers": containers}}}}
    return {"manager": manager, "operation": operation, "fieldsType": "FieldsV1", "fieldsV1": fields}


def deployment(*containers, pod=None, metadata=None, **spec):
    """`pod`: further fields of the pods."""
    labels = {"app": "jobs"}
    return copy.deepcopy(
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {
                "name": "jobs",
                "namespace": "shop",
                "uid": "d-1",
                "resourceVersion": "100",
                "generation": 1,
                "annotations": {"deployment.kubernetes.io/revision": "1"},
                "managedFields": [written_by("kubectl-client-side-apply")],
                **(metadata or {}),
            },
            "spec": {
                "replicas": 1,
                "selector": {"matchLabels": labels},
                "template": {
                    "metadata": {"creationTimestamp": None, "labels": labels},
                    "spec": {
                        "containers": [*containers] or [container()],
                        "restartPolicy": "Always",
                        "terminationGracePeriodSeconds": 30,
                        "dnsPolicy": "ClusterFirst",
                        "securityContext": {},
                        "schedulerName": "default-scheduler",
                        **(pod or {}),
                    },
                },
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"}},
                "revisionHistoryLimit": 10,
                "progressDeadlineSeconds": 600,
                **spec,
            },
            "status": {"observedGeneration": 1, "replicas": 1, "readyReplicas": 1},
        }
    )


def service(name="jobs", selector=None, labels=None, annotations=None):
    metadata = {"name": name, "namespace": "shop", "labels": labels or {}, "annotations": annotations or {}}
    return {"metadata": metadata, "spec": {"selector": selector or {"app": "jobs"}, "ports": [{"port": 80}]}}


def leader_service(**annotations):
    unmatched = {"raftq.io/direct": "written-by-the-leader"}
    return service("jobs-leader", unmatched, {"raftq.io/leader-of": "jobs"}, annotations)


def autoscaler(name="jobs", labels=None, **spec):
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "jobs"}
    return {
        "metadata": {"name": name, "labels": labels or {}},
        "spec": {"scaleTargetRef": target, "maxReplicas": 5} | spec,
    }


def budget(**spec):
    return {"metadata": {"name": "jobs"}, "spec": {"selector": {"matchLabels": {"app": "jobs"}}} | spec}


def claim(*modes):
    return {"metadata": {"name": "jobs-data"}, "spec": {"accessModes": [*modes]}}
