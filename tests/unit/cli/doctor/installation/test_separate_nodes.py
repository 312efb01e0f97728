"""`raftq doctor` warns if the required rule for separate nodes selects none of the installation's pods."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects, ReleaseSnapshot
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod, StatefulSet
from tests.support.cli.stuck_objects import diagnosis_of, ready_pod, statefulset

NAME, INSTANCE = "app.kubernetes.io/name", "app.kubernetes.io/instance"
OWN = {NAME: "raftq", INSTANCE: "shop-raftq"}
OTHER = {"matchLabels": OWN | {INSTANCE: "shop"}}


def findings(*selectors):
    terms = [{"topologyKey": "kubernetes.io/hostname", "labelSelector": each} for each in selectors]
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    manifest = statefulset()
    manifest["spec"]["selector"] = {"matchLabels": OWN}
    manifest["spec"]["template"] = {"metadata": {"labels": OWN}, "spec": {"affinity": affinity}}
    pods = tuple(go_json.convert(ready_pod(number), Pod) for number in range(3))
    for pod in pods:
        pod.metadata.labels.update(OWN)
    release = ReleaseObjects(name="raftq", statefulset=go_json.convert(manifest, StatefulSet), pods=pods)
    return diagnosis_of(ReleaseSnapshot(releases=(release,))).findings


def expressions(instance):
    values = {NAME: "raftq", INSTANCE: instance}
    return {"matchExpressions": [{"key": key, "operator": "In", "values": [each]} for key, each in values.items()]}


@pytest.mark.parametrize("selectors", [[OTHER], [expressions("shop")], [{"matchLabels": {"app": "db"}}, OTHER, None]])
def test_rule_with_another_instance_gives_a_warning_with_the_right_one(selectors):
    [finding] = findings(*selectors)
    assert (finding.state, finding.check) == (Severity.WARNING, "spread")
    assert f"{INSTANCE}: shop-raftq" in finding.advice


@pytest.mark.parametrize(
    "selectors",
    [
        [],
        [{"matchLabels": OWN}],
        [expressions("shop-raftq")],
        [{"matchLabels": {NAME: "raftq"}}],
        [OTHER, {"matchLabels": OWN}],
        [{"matchLabels": {NAME: "postgres"}}],
        [{"matchExpressions": [{"key": NAME, "operator": "NotIn", "values": ["raftq"]}]}],
    ],
)
def test_rule_that_works_or_is_about_other_pods_gives_no_warning(selectors):
    assert findings(*selectors) == ()
