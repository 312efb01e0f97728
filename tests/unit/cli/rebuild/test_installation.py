import pytest

from raftq_k8s.cli.rebuild.installation import Installation
from raftq_k8s.cli.rebuild.note import ANNOTATION
from tests.support.cli.volume_world import plain_statefulset, sidecar_statefulset


def installation(note=None, **spec):
    statefulset = plain_statefulset()
    statefulset["spec"] |= spec
    statefulset["metadata"]["annotations"] = {} if note is None else {ANNOTATION: note}
    return Installation(statefulset)


def test_owners_are_in_the_order_of_their_ordinals_and_other_pvcs_are_ignored():
    others = ["data-raftq-01", "data-raftq-proxy-0", "data-raftq-", "files-raftq-1", "raftq-3", "data-raftq-1-copy"]
    assert installation().owners_of(["data-raftq-10", "data-raftq-2", *others]) == ["raftq-2", "raftq-10"]


def test_members_begin_at_the_first_ordinal():
    assert installation(ordinals={"start": 5}).members(2) == ["raftq-5", "raftq-6"]


@pytest.mark.parametrize(
    ("options", "ordinals", "expected"),
    [
        ({"replicas": 2}, [0, 1, 2, 3], 2),
        ({"replicas": 0, "note": '{"phase": "stopped", "replicas": 2, "arguments": []}'}, [0, 1, 2, 3], 2),
        ({"replicas": 0, "note": "damaged"}, [0, 4], 5),
        ({"replicas": 0, "ordinals": {"start": 5}}, [0, 5, 6], 2),
        ({"replicas": 0, "ordinals": {"start": 5}}, [0], 3),
        ({"replicas": 0}, [], 3),
    ],
)
def test_replicas_come_from_the_statefulset_or_the_note_or_the_pvcs(options, ordinals, expected):
    assert installation(**options).usual_replicas(f"data-raftq-{each}" for each in ordinals) == expected


def test_data_directory_is_on_the_innermost_mount():
    found = installation(volumeClaimTemplates=[{"metadata": {"name": name}} for name in ("data", "fast", "other")])
    found.agent["env"].append({"name": "RAFTQ_DATA", "value": "/data/fast/raft"})
    found.agent["volumeMounts"] += [
        {"name": "fast", "mountPath": "/data/fast"},
        {"name": "other", "mountPath": "/data/fast/r"},
    ]
    assert found.claim_of("raftq-0") == "fast-raftq-0"


def test_new_pvc_has_the_labels_that_the_statefulset_would_give_it():
    statefulset = sidecar_statefulset()
    claim = Installation(statefulset).new_claim("store-0")
    assert (claim["metadata"]["name"], claim["metadata"]["labels"]) == (
        "files-store-0",
        statefulset["spec"]["selector"]["matchLabels"],
    )
    assert claim["spec"] == statefulset["spec"]["volumeClaimTemplates"][0]["spec"]
