"""Compares two documents key by key."""

import json
from collections.abc import Mapping
from typing import Final

import msgspec

from raftq_k8s.cli.backups.sources import count_keys
from raftq_k8s.state.document import Document

_EXAMPLES: Final = 3
_EXAMPLE_LENGTH: Final = 40


class KeyGroup(msgspec.Struct, frozen=True):
    count: int
    examples: list[str]

    def quote_examples(self) -> str:
        examples = [json.dumps(key[:_EXAMPLE_LENGTH]) for key in self.examples]
        return ", ".join([*examples, "…"] if self.count > len(examples) else examples)


class KeyDifference(msgspec.Struct, frozen=True):
    """How a document differs from another one."""

    added: KeyGroup
    missing: KeyGroup
    changed: KeyGroup


def compare_documents(before: Mapping[str, int], after: Mapping[str, int]) -> KeyDifference:
    """Return how the document `after` differs from `before`. Both are results of `hash_values`."""
    return KeyDifference(
        added=group_keys([key for key in after if key not in before]),
        missing=group_keys([key for key in before if key not in after]),
        changed=group_keys([key for key, value in after.items() if before.get(key, value) != value]),
    )


def hash_values(document: Document) -> dict[str, int]:
    """Return the hash of each value. A document that is not an object counts as the value of an empty key."""
    if count_keys(document) is None:
        return {"": hash(document.whole()[0])}
    return {key: hash(value) for key, (value, _) in document.items()}


def group_keys(keys: list[str]) -> KeyGroup:
    return KeyGroup(len(keys), keys[:_EXAMPLES])
