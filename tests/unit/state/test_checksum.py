"""Members that have applied the same log have the same checksum, however they got there.

A false difference would stop a healthy cluster.
"""

import random
from collections import Counter
from zlib import crc32

import pytest

from raftq_k8s.raft.types import Index
from raftq_k8s.state import commands as c
from raftq_k8s.state.document import MAX_DOCUMENT_BYTES
from raftq_k8s.state.machine import StateMachine

KEYS = ["a", "a1", "", "/", "é", "e\u0301", "ÿþ", "😀", '"', "\\", "\0", "\n", "\x7f", "\u2028", "null", "k" * 600]
SCALARS = ["null", "null", "1", "11", "-0", "1.10", "1E+2", "9" * 40, "true", '""', '"null"', '"\\u00e9é\\/"', "[ ]"]
TOO_MANY_COLONS = '{"a":"%s"}' % (":" * 140_000)  # merging two of these exceeds the work limit


class Writer:
    """Generates commands whose JSON has unusual escapes, duplicate names and whitespace.

    Some patches are no objects, which only a stored log can contain.
    """

    def __init__(self, seed: int, *, uploads: bool) -> None:
        self.random = random.Random(seed)
        self.uploads = uploads
        self.is_large = seed % 8 == 0
        self.limit_bytes = MAX_DOCUMENT_BYTES if self.is_large else self.random.choice([300, 3_000, 30_000])
        self.sessions = [1]
        self.sequence = 0

    def key(self) -> str:
        return self.random.choice(KEYS) if self.random.random() < 0.8 else f"k{self.random.randrange(300)}"

    def space(self) -> str:
        return self.random.choice(["", "", " ", "\r\n\t "])

    def name(self) -> str:
        def spell(character: str) -> str:
            if character >= " " and character not in '"\\' and self.random.random() < 0.7:
                return character
            units = character.encode("utf-16-be").hex(" ", 2)
            return "".join(f"\\u{unit}" for unit in self.random.choice([units, units.upper()]).split())

        return '"' + "".join(map(spell, self.key())) + '"'

    def object(self, depth: int = 0) -> str:
        space = self.space
        count = self.random.randrange(5)
        members = (f"{space()}{self.name()}{space()}:{space()}{self.value(depth + 1)}{space()}" for _ in range(count))
        return "{" + ",".join(members) + space() + "}"

    def value(self, depth: int = 0) -> str:
        draw = self.random.random()
        if draw < 0.45 and depth < 3:
            return self.object(depth)
        if draw < 0.55:
            return '"' + "x" * self.random.choice([460, 509, 510, 511, 2_000]) + '"'  # around MAX_PACKED_BYTES
        return self.random.choice(SCALARS)

    def operation(self) -> c.Operation:
        draw = self.random.random()
        if self.is_large and draw < 0.06:
            return c.PatchDocument(f'{{"a1":1,"large":{TOO_MANY_COLONS}}}'.encode())
        if draw < 0.35:
            return c.PutKey(self.key(), self.value().encode())
        if draw < 0.5:
            return c.DeleteKey(self.key())
        text = (self.object() if self.random.random() < 0.9 else self.value()).encode()
        return c.PatchDocument(text) if draw < 0.95 else c.ReplaceDocument(text)

    def write(self, state: StateMachine) -> c.DocumentCommand:
        draw, revision = self.random.random(), self.random.choice([0, state.document.revision])
        if draw < 0.6:
            return self.operation()
        if draw < 0.7:
            return c.PutKeyIf(self.key(), self.value().encode(), revision)
        conditions = (c.RevisionCondition(None, (revision,)),) if draw < 0.78 else ()
        return c.Transaction(conditions, tuple(self.operation() for _ in range(self.random.randrange(6))))

    def command(self, index: int, state: StateMachine) -> c.Command:
        draw = self.random.random()
        if index == 1 or draw < 0.02:
            self.sessions = [self.sessions[-1], index]
            return c.OpenSession()
        if draw < 0.04:
            return self.random.choice([c.CloseSession(self.sessions[0]), c.AdvanceTime(350_000)])
        if draw < 0.6:
            return self.write(state)
        nested: c.DocumentCommand | c.UploadCommand = self.write(state)
        if self.uploads and draw < 0.75:
            nested = c.UploadKeys(self.object().encode())
        elif self.uploads and draw < 0.78:
            count = state._upload.document.key_count if state._upload else 0
            nested = c.FinishUpload(count + (self.random.random() < 0.3), ())
        self.sequence += 1
        sequence = max(0, self.sequence - self.random.choice([0] * 12 + [1, 40]))
        return c.SessionCommand(self.sessions[-1 if self.random.random() < 0.9 else 0], sequence, c.encode(nested))


def recomputed(state: StateMachine) -> int:
    text = state.document.whole()[0]
    if not text.startswith(b"{"):
        return crc32(text)
    return sum(crc32(key.encode() + b"\xfe" + value) for key, (value, _) in state.document.items()) % 2**32


def restored(snapshot: bytes, limit_bytes: int) -> StateMachine:
    state = StateMachine(limit_bytes)
    restore = state.start_restore()
    restore.feed(snapshot)
    state.install(restore)
    return state


def run(seed: int, *, uploads: bool = True, seen: Counter[str] | None = None) -> tuple[int, list[bytes], list[int]]:
    """Check one random log. Return the size limit, the commands, and the checksum after each of them."""
    writer = Writer(seed, uploads=uploads)
    by_log, by_snapshots = StateMachine(writer.limit_bytes), StateMachine(writer.limit_bytes)
    log, checksums = [], []
    for index in map(Index, range(1, 201)):
        command = writer.command(index, by_log)
        log.append(c.encode(command))
        result = by_log.apply(index, log[-1])
        assert by_snapshots.apply(index, log[-1]) == result
        assert by_log.document.checksum == by_snapshots.document.checksum == recomputed(by_log), index
        checksums.append(by_log.document.checksum)
        if writer.random.random() < 0.1:
            by_snapshots = restored(b"".join(by_snapshots.freeze().chunks(1 << 16)), writer.limit_bytes)
            assert by_snapshots.document.checksum == checksums[-1], index
            if seen is not None:
                seen["snapshot with an upload" if by_log._upload else "snapshot"] += 1
        if seen is not None:
            seen[type(result).__name__] += 1
    return writer.limit_bytes, log, checksums


def test_checksum_depends_only_on_the_log() -> None:
    seen: Counter[str] = Counter()

    for seed in range(24):
        run(seed, uploads=seed % 4 != 3, seen=seen)

    assert {"DocumentTooLarge", "DocumentNotObject", "PatchTooExpensive", "snapshot with an upload"} <= seen.keys()


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (b'{"seat":"ann"}', b'{"seat":"bob"}'),
        (b'{"a":1,"b":2}', b'{"a":2,"b":1}'),
        (b'{"a":11}', b'{"a1":1}'),
        (b'{"a":1}', b'{"a":1,"b":1}'),
        (b"{}", b"[]"),
    ],
)
def test_different_documents_have_different_checksums(one: bytes, other: bytes) -> None:
    states = StateMachine(), StateMachine()
    for state, text in zip(states, (one, other), strict=True):
        state.apply(Index(1), c.encode(c.ReplaceDocument(text)))

    assert states[0].document.checksum != states[1].document.checksum
