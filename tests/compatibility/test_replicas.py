"""Replicas of different releases reach the same state by the same log, as they must during an upgrade."""

import random
import sys

import msgspec

from raftq_k8s.raft.types import Index
from raftq_k8s.state import commands as c
from raftq_k8s.state.machine import StateMachine
from tests.support import processes
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of

pytestmark = HISTORY.mark

LIMIT_BYTES = 260
KEYS = ("", "a", "colour", "é\U0001f511", "a/b", "constructor")
VALUES = (
    b"null",
    b"1",
    b"-0.0",
    b"1e400",
    b"12345678901234567890",
    b'"\\ud83d\\ude00"',
    b'{"a":{"b":[1,{}]}}',
    b'"%s"' % (b"x" * 200),
)
PATCHES = (*VALUES, b'{"a":null,"colour":{"x":1}}', b'{"colour":{"x":null}}', b"{}")
RESULT_KINDS = {
    *("applied", "transacted", "not-an-object", "too-large", "revision-mismatch", "recorded", "time-advanced"),
    *("session-opened", "session-closed", "session-limit-reached"),
    *("unknown-session", "reply-expired", "sequence-conflict"),
}

APPLY = """
import sys, msgspec
from raftq_k8s.state.machine import StateMachine
state = StateMachine(int(sys.argv[1]), 4, 1000)
log = msgspec.msgpack.decode(sys.stdin.buffer.read())
results = [msgspec.to_builtins(state.apply(index, command)) for index, command in enumerate(log, 1)]
snapshot = b"".join(state.freeze().chunks(1 << 16))
sys.stdout.buffer.write(msgspec.msgpack.encode([results, snapshot]))
"""


def random_log(rng, length):
    def operation():
        key, value = rng.choice(KEYS), rng.choice(VALUES)
        choices = (c.PutKey(key, value), c.DeleteKey(key), c.PatchDocument(rng.choice(PATCHES)))
        return rng.choice((*choices, *choices, *choices, c.ReplaceDocument(rng.choice(PATCHES))))

    def condition():
        revisions = rng.choice((None, (0,), (rng.randrange(length), rng.randrange(length))))
        return c.RevisionCondition(rng.choice((None, *KEYS)), revisions)

    def document_command():
        conditional = c.PutKeyIf(rng.choice(KEYS), rng.choice(VALUES), rng.randrange(9))
        conditions = tuple(condition() for _ in range(rng.randrange(3)))
        transaction = c.Transaction(conditions, tuple(operation() for _ in range(rng.randrange(4))))
        return rng.choice((operation(), operation(), conditional, transaction))

    def command():
        session, sequence, term = 1 + rng.randrange(4), rng.randrange(99), rng.randrange(5)
        others = (
            *(c.OpenSession(), c.CloseSession(session + 2), c.AdvanceTime(rng.randrange(400))),
            *(
                c.PauseCluster("why"),
                c.ResumeCluster(),
                c.ApplicationStarting(term, "m-0", 9),
                c.ApplicationStopped(term),
            ),
        )
        in_session = c.SessionCommand(session, sequence, c.encode(document_command()))
        return rng.choice((document_command(), in_session, rng.choice(others)))

    return [*[c.encode(c.OpenSession())] * 3, *(c.encode(command()) for _ in range(length))]


def applied_by_release(log, limit_bytes):
    """Return the release's result of each command, and its final snapshot."""
    program = [sys.executable, "-c", APPLY, str(limit_bytes)]
    feed = msgspec.msgpack.encode(log)
    done = processes.run(program, env=variables_of(RELEASE), input=feed, capture_output=True, check=True)
    return msgspec.msgpack.decode(done.stdout)


def test_released_main_applies_the_log_like_this_release():
    log = random_log(random.Random(7), 4000)
    results, snapshot = applied_by_release(log, LIMIT_BYTES)
    state = StateMachine(LIMIT_BYTES, 4, 1000)
    kinds = set()
    for index, (command, result) in enumerate(zip(log, results, strict=True), 1):
        ours = msgspec.msgpack.decode(msgspec.msgpack.encode(state.apply(Index(index), command)))
        assert ours == result, f"{index}: {c.decode(command)}"
        kinds.add(ours[0])
    assert b"".join(state.freeze().chunks(1 << 16)) == snapshot
    assert kinds >= RESULT_KINDS, "the log is too simple"


def log_with_many_keys(rng):
    """Patches, transactions and uploads that span many segments, and often exceed a limit of 80,000 bytes."""

    def members():
        values = (None, None, 1, "é" * 20, {"a": rng.choice((1, None))})
        keys = {f"key/{rng.randrange(6000)}": rng.choice(values) for _ in range(rng.choice((3, 900)))}
        return msgspec.json.encode(keys | {f"key/{rng.randrange(9)}": "x" * rng.randrange(1200)})

    yield c.OpenSession()
    for sequence in range(1, 40):
        yield c.PatchDocument(members())
        yield c.Transaction((), (c.PatchDocument(members()), c.DeleteKey("key/1"), c.PatchDocument(members())))
        yield c.Transaction((), (c.PatchDocument(members()), c.ReplaceDocument(b"1"), c.DeleteKey("key/1")))
        yield c.SessionCommand(1, sequence, c.encode(c.UploadKeys(members())))


def test_nearly_full_document_has_the_snapshot_of_the_released_main():
    log = [c.encode(command) for command in log_with_many_keys(random.Random(7))]
    results, snapshot = applied_by_release(log, 80_000)
    state = StateMachine(80_000, 4, 1000)
    ours = [state.apply(Index(index), command) for index, command in enumerate(log, 1)]
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(ours)) == results
    assert b"".join(state.freeze().chunks(1 << 16)) == snapshot
    for of_one_kind in ours[1::4], ours[2::4], ours[4::4]:
        assert any(isinstance(result, c.DocumentTooLarge) for result in of_one_kind), "the log is too simple"
