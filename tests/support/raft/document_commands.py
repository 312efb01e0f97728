"""Hypothesis strategies for the commands that change the document."""

import json

from hypothesis import strategies as st

from raftq_k8s.state.commands import (
    DeleteKey,
    Operation,
    PatchDocument,
    PutKey,
    PutKeyIf,
    ReplaceDocument,
    RevisionCondition,
    Transaction,
)

keys = st.sampled_from(["a", "b", "", 'quo"te', "sla\\sh", "tab\t", "é", "😀", "\x00"]) | st.text(
    st.characters(codec="utf-8"), max_size=5
)
values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=8,
)


def text(value: object) -> bytes:
    return json.dumps(value).encode()


patches = st.recursive(values, lambda inner: st.dictionaries(keys, inner, max_size=3), max_leaves=6)
operations: st.SearchStrategy[Operation] = (
    st.builds(lambda key, value: PutKey(key, text(value)), keys, values)
    | st.builds(DeleteKey, keys)
    | st.builds(lambda patch: PatchDocument(text(patch)), st.dictionaries(keys, patches, max_size=3) | values)
    | st.builds(lambda value: ReplaceDocument(text(value)), values | st.dictionaries(keys, values, max_size=4))
)
conditions = st.builds(
    RevisionCondition, st.none() | keys, st.none() | st.lists(st.integers(0, 9), max_size=4).map(tuple)
)
one_command = (
    operations
    | st.builds(lambda key, value, expected: PutKeyIf(key, text(value), expected), keys, values, st.integers(0, 9))
    | st.builds(Transaction, st.lists(conditions, max_size=2).map(tuple), st.lists(operations, max_size=4).map(tuple))
)
commands = st.lists(one_command, max_size=30)
