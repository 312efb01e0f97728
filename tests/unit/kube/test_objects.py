"""Every field of every model has the name and the type that the `kubernetes` package generates from the API's schema.

A misspelt field would not fail anywhere else, because it would silently keep its default.
"""

import re

import kubernetes.client
import msgspec
import pytest
from msgspec import inspect

from raftq_k8s.kube import objects, resources
from raftq_k8s.kube.resources import PODS, Resource

GENERATED_NAMES = {
    objects.PartialObjectMetadata: "V1Pod",  # any kind will do
    objects.ObjectList: "V1PodList",
    objects.Event: "CoreV1Event",
    objects.TokenRequest: "AuthenticationV1TokenRequest",
} | {
    each.model: f"V1{each.kind}"
    for each in vars(resources).values()
    if isinstance(each, Resource) and each.model not in (dict, objects.ObjectMeta, objects.Event, objects.TokenRequest)
}
"""The name of the generated model for each model of a whole response. Nested models are found through their fields."""

NOT_IN_THE_SCHEMA = {objects.TokenKeys}
"""Models of responses that are no Kubernetes objects."""

SCALARS = {
    inspect.StrType: {"str", "datetime"},
    inspect.DateTimeType: {"datetime"},
    inspect.IntType: {"int"},
    inspect.BoolType: {"bool"},
    inspect.BytesType: {"bytes", "str"},  # older versions of the package declare Base64 as `str`
}
"""The generated types that each of our types can decode."""


def find_mismatches(ours, theirs, path, visited):
    """Yield the path of each field in which our type differs from the generated type with the name `theirs`."""
    container = re.fullmatch(r"(list|dict)[\[(](?:str, )?(.+)[\])]", theirs, re.IGNORECASE)
    shape, element = (container[1].lower(), container[2]) if container else (None, None)
    match ours:
        case inspect.AnyType():
            pass
        case inspect.UnionType(types) if ours.includes_none:
            (present,) = (each for each in types if not isinstance(each, inspect.NoneType))
            yield from find_mismatches(present, theirs, path, visited)
        case inspect.UnionType((inspect.IntType(), inspect.StrType())) | inspect.DictType() if theirs == "object":
            pass
        case inspect.VarTupleType(item) if shape == "list":
            yield from find_mismatches(item, element, path, visited)
        case inspect.DictType(_, value) if shape == "dict":
            yield from find_mismatches(value, element, path, visited)
        case inspect.StructType() if theirs[0].isupper() and shape is None:
            visited.add(ours.cls)
            generated = getattr(kubernetes.client, theirs)
            types = {name: generated.openapi_types[key] for key, name in generated.attribute_map.items()}
            for field in ours.fields:
                if field.encode_name in types:
                    inner = f"{path}.{field.encode_name}"
                    yield from find_mismatches(field.type, types[field.encode_name], inner, visited)
                else:
                    yield f"{path}.{field.encode_name}"
        case _ if theirs not in SCALARS.get(type(ours), ()):
            yield path


def compare(model, generated_name):
    """Return the fields of `model` that do not match, and all models that were compared."""
    visited = set()
    return list(find_mismatches(inspect.type_info(model), generated_name, model.__name__, visited)), visited


@pytest.mark.parametrize(
    ("model", "generated_name"), GENERATED_NAMES.items(), ids=lambda each: getattr(each, "__name__", each)
)
def test_fields_have_the_names_and_types_of_the_kubernetes_api(model, generated_name):
    assert compare(model, generated_name)[0] == []


def test_every_model_is_compared():
    declared = {each for each in vars(objects).values() if isinstance(each, type) and issubclass(each, msgspec.Struct)}
    compared = {model for root, name in GENERATED_NAMES.items() for model in compare(root, name)[1]}
    assert declared - compared == NOT_IN_THE_SCHEMA


def test_misspelt_names_and_wrong_types_are_found():
    class Spec(msgspec.Struct, rename="camel"):
        host_pid: bool = False
        host_network: str | None = None
        containers: objects.Container | None = None
        node_name: str = ""

    class Wrong(msgspec.Struct):
        spec: Spec

    assert compare(Wrong, "V1Pod")[0] == ["Wrong.spec.hostPid", "Wrong.spec.hostNetwork", "Wrong.spec.containers"]


def test_fields_that_only_the_cli_reads_may_be_empty_or_null():
    container = {"name": "jobs", "env": [{}], "envFrom": [{"secretRef": {}}], "volumeMounts": [{}], "image": None}
    pod = {
        "metadata": {"name": "jobs-a", "uid": "u", "resourceVersion": "1"},
        "spec": {"containers": [container], "volumes": [{}, {"secret": {}}]},
        "status": {"containerStatuses": [{"name": "jobs", "state": {"waiting": {}}}]},
    }
    assert PODS.decode(msgspec.json.encode(pod)).container("jobs").instances == ()


def test_name_cannot_lead_to_another_path():
    assert PODS.path("..", "a/b", "log") == "/api/v1/namespaces/%2E%2E/pods/a%2Fb/log"
