"""Objects whose empty lists and maps the API encodes as null."""

import msgspec
import pytest

from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import ConfigMap, Endpoint, EndpointSlice, Pod, Secret, StatefulSet
from raftq_k8s.kube.resources import ENDPOINT_SLICES, POD_METADATA, PODS

META = {"name": "a", "uid": "u", "resourceVersion": "1"}


@pytest.mark.parametrize(
    ("kind", "encoded"),
    [
        (Pod, {"metadata": META, "status": {"conditions": None}}),
        (Pod, {"metadata": {**META, "labels": None, "annotations": None, "ownerReferences": None}}),
        (EndpointSlice, {"metadata": META, "endpoints": None, "ports": None}),
        (Endpoint, {"addresses": None, "conditions": None}),
        (ConfigMap, {"metadata": META, "data": None}),
        (Secret, {"metadata": META, "data": None}),
        (StatefulSet, {"metadata": META, "spec": {"replicas": None, "ordinals": None}}),
    ],
    ids=lambda each: each.__name__ if isinstance(each, type) else None,
)
def test_null_is_a_missing_field(kind: type, encoded: dict[str, object]) -> None:
    without = {
        key: {name: each for name, each in value.items() if each is not None} if isinstance(value, dict) else value
        for key, value in encoded.items()
        if value is not None
    }
    assert go_json.decode(msgspec.json.encode(encoded), kind) == msgspec.convert(without, kind)


@pytest.mark.parametrize("resource", [PODS, POD_METADATA, PODS.raw, ENDPOINT_SLICES])
@pytest.mark.parametrize("encoded", [b'{"items":null,"metadata":null}', b'{"items": [ null ]}'])
def test_list_with_null_items_is_empty(resource, encoded: bytes) -> None:
    assert resource.decode_list(encoded).items == ()


def test_null_in_a_list_item_is_a_missing_field() -> None:
    encoded = {"items": [{"metadata": {**META, "labels": None}}]}
    assert PODS.decode_list(msgspec.json.encode(encoded)).items[0].metadata.labels == {}


@pytest.mark.parametrize(
    ("encoded", "reason"),
    [(b"", "truncated"), (b"null", "object"), (b'{"items":7}', "array"), (b'{"items":["\xff"]}', "(?i)UTF-8")],
)
def test_anything_else_is_an_error(encoded: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        PODS.decode_list(encoded)
