"""Patches do what `kubectl patch` does with them, and can be taken back."""

import pytest

from raftq_k8s.cli.optional.adopt.patches import FieldChange, changes, combine, difference, inverse, merge

MANIFEST = {
    "replicas": 1,
    "strategy": {"type": "Recreate"},
    "containers": [
        {
            "name": "jobs",
            "command": ["a"],
            "probe": {"port": 80},
            "volumeMounts": [{"mountPath": "/data", "name": "x"}],
        },
        {"name": "metrics", "command": ["b"]},
    ],
}


@pytest.mark.parametrize(
    ("patch", "changed"),
    [
        ({"replicas": 2}, {"replicas": 2}),
        ({"replicas": None}, {"replicas": None}),
        (
            {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}},
            {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}},
        ),
        (
            {"containers": [{"name": "metrics", "command": ["c", "d"]}]},
            {"containers": [MANIFEST["containers"][0], {"name": "metrics", "command": ["c", "d"]}]},
        ),
        ({"volumes": [{"name": "y", "emptyDir": {}}]}, {"volumes": [{"name": "y", "emptyDir": {}}]}),
        (
            {"containers": [{"name": "jobs", "probe": None, "volumeMounts": [{"mountPath": "/raftq", "name": "x"}]}]},
            {
                "containers": [
                    {
                        "name": "jobs",
                        "command": ["a"],
                        "volumeMounts": [{"mountPath": "/data", "name": "x"}, {"mountPath": "/raftq", "name": "x"}],
                    },
                    MANIFEST["containers"][1],
                ]
            },
        ),
    ],
)
def test_patch_changes_what_it_names_and_can_be_taken_back(patch, changed):
    expected = {field: value for field, value in (MANIFEST | changed).items() if value is not None}
    patched = merge(MANIFEST, patch)
    assert patched == expected
    assert merge(patched, inverse(MANIFEST, patch)) == MANIFEST


def test_element_is_deleted_by_its_name():
    deleted = {"containers": [{"name": "metrics", "$patch": "delete"}, {"name": "gone", "$patch": "delete"}]}
    assert merge(MANIFEST, deleted) == MANIFEST | {"containers": [MANIFEST["containers"][0]]}


def test_changes_are_listed_field_by_field():
    patch = {
        "replicas": 1,
        "containers": [{"name": "jobs", "command": ["c"], "probe": None}, {"name": "new", "command": ["d"]}],
    }
    assert [*changes(MANIFEST, patch)] == [
        FieldChange("containers.jobs.command", ["a"], ["c"]),
        FieldChange("containers.jobs.probe", {"port": 80}, None),
        FieldChange("containers.new", None, {"command": ["d"]}),
    ]


def test_difference_removes_the_fields_that_the_new_value_lacks():
    before, after = {"exec": {"command": ["a"]}, "get": {"port": 1, "host": "a"}}, {"get": {"port": 2}}
    assert merge(before, difference(before, after)) == after


def test_combined_patch_keeps_the_removals_of_both():
    first = {"replicas": None, "containers": [{"name": "jobs", "probe": None}]}
    second = {"containers": [{"name": "jobs", "command": None}, {"name": "metrics", "$patch": "delete"}]}
    assert merge(MANIFEST, combine(first, second)) == merge(merge(MANIFEST, first), second)
