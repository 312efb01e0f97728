"""Finds the leader label in the selector of the Service through which the agents discover each other.

That Service is the one in the StatefulSet's `serviceName`, and only the pods that it selects have DNS records. The
agents also learn each other's addresses from the Kubernetes API, so the mistake may show only when that is unavailable.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import replace

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.installation.issue import with_commands
from raftq_k8s.kube.objects import Service

CHECK = "discovery"
_CONSEQUENCES = ("leader", "voters", "label", "DNS", "peers")


def check_discovery(services: Iterable[Service], name: str, label_key: str) -> Iterator[Finding]:
    """Report an error if the Service `name`, which is the agents' setting `service`, selects the key `label_key`."""
    selector = next((each.spec.selector for each in services if each.metadata.name == name), None) or {}
    if label_key not in selector:
        return
    found = (
        f"the Service {name} selects {label_key}={selector[label_key]}, but it is the StatefulSet's serviceName, "
        "through which the agents find each other. Pods without that label have no DNS record, so a restarted agent "
        "finds its peers only while it reaches the Kubernetes API"
    )
    advice = (
        "move your clients to a separate Service that selects the label, because this one must select all pods. Remove "
        "the label from its selector, in your manifests and with this command:"
    )
    patch = f'{{"spec": {{"selector": {{"{label_key}": null}}}}}}'
    yield Finding.error(
        CHECK, found, with_commands(advice, [selected().kubectl(f"patch service {name} --patch '{patch}'")])
    )


def refer_to_discovery(findings: Sequence[Finding]) -> list[Finding]:
    """Replace the advice of the errors that a finding of `check_discovery` explains.

    Members without DNS records look lost, so the usual advice would be to remove them or to run `raftq recover`.
    """
    if not any(each.check == CHECK for each in findings):
        return list(findings)
    advice = f"first correct the Service's selector, as the check {CHECK} describes"
    return [
        replace(each, advice=advice) if each.check in _CONSEQUENCES and each.state is Severity.ERROR else each
        for each in findings
    ]
