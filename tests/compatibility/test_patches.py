"""A merge patch gives the same bytes, sizes and refusals as in the release, because members compare checksums.

For a longer search, set `PATCH_EXAMPLES`, as in `PATCH_EXAMPLES=20000 pytest tests/compatibility/test_patches.py`.
"""

import os
import random
import sys
from collections import Counter

import msgspec

from raftq_k8s.state.json_text import MAX_VALUE_DEPTH, MergePatcher, validate_document
from raftq_k8s.state.transaction import MAX_MERGED_BYTES
from tests.support import processes
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of

pytestmark = HISTORY.mark

EXAMPLES = int(os.environ.get("PATCH_EXAMPLES", "600"))
NAMES = (
    *('"a"', r'"\u0061"', '"b"', '"é"', r'"\u00e9"', r'"\u00E9"', r'"e\u0301"', r'"\ud83d\ude00"', '"😀"', '""'),
    *(r'"\u0000"', r'"\u001F"', r'"\n"', r'"\u000a"', r'"\/"', '"/"', r'"\\"', r'"\""', '"\u2028"', '"\x7f"'),
    *(r'"\uffff"', '"null"', '":"', '"{"', r'",\"a\":"', '"7"', '"07"', f'"{"k" * 512}"'),
)
NUMBERS = ("0", "-0", "-0.0", "1.10", "1e2", "1E+2", "1e-400", "1e308", "1" * 40, "-9223372036854775809")

# Each release runs these programs with its own code.
MERGE = """
from raftq_k8s.state.json_text import MergePatcher, MergeTooExpensive
def outcome(target, patch, max_bytes):
    patcher = MergePatcher(max_bytes)
    try:
        result = patcher.merge(target, patch)
    except MergeTooExpensive:
        return "refused", None, patcher.merged_bytes
    except ValueError as error:
        return "invalid", str(error), patcher.merged_bytes
    return "unchanged" if result is None else "merged", result, patcher.merged_bytes
"""
APPLY = """
from raftq_k8s.state.commands import PatchDocument, Transaction
from raftq_k8s.state.document import Document
def outcome(*patches):
    document = Document(2000)
    states = []
    for index, patch in enumerate(patches, 1):
        command = Transaction((), tuple(map(PatchDocument, patch))) if isinstance(patch, list) else PatchDocument(patch)
        result = document.apply(index, command)
        states.append((result, document.whole(), document.size_bytes, document.checksum, document.merged_bytes))
    return states
"""
MAIN = """
import sys, msgspec
examples = msgspec.msgpack.decode(sys.stdin.buffer.read())
sys.stdout.buffer.write(msgspec.msgpack.encode([outcome(*example) for example in examples]))
"""


def common_outcomes(program, examples):
    """Assert that the current code and the release give the same outcome for each example, and return the outcomes."""
    feed = msgspec.msgpack.encode(examples)
    command = [sys.executable, "-c", program + MAIN]
    ours, released = (
        msgspec.msgpack.decode(
            processes.run(command, env=variables, input=feed, capture_output=True, check=True).stdout
        )
        for variables in (variables_of(None), variables_of(RELEASE))
    )
    for example, our_outcome, released_outcome in zip(examples, ours, released, strict=True):
        assert our_outcome == released_outcome, example
    return ours


def spaced(rng, text):
    before, after = rng.choices(("", "", "", " ", "\n", "\t\r\n "), k=2)
    return before + text + after


def odd_value(rng, names, depth):
    kind = rng.random()
    if depth and kind < 0.5:
        return odd_object(rng, names, depth - 1)
    if depth and kind < 0.6:
        return f"[{','.join(spaced(rng, odd_value(rng, names, depth - 1)) for _ in range(rng.randrange(3)))}]"
    return rng.choice((rng.choice(NUMBERS), rng.choice(NAMES), "null", "null", "true"))


def odd_object(rng, names, depth):
    members = [
        f"{spaced(rng, name)}:{spaced(rng, odd_value(rng, names, depth))}"
        for name in rng.choices(names, k=rng.randrange(5))
    ]
    return f"{{{spaced(rng, ','.join(members))}}}"


def odd_objects(rng, count):
    """Return valid objects that have few names between them, so that names repeat and patches meet existing members."""
    first = rng.randrange(len(NAMES))
    names = NAMES[first : first + 4]
    return [validate_document(odd_object(rng, names, 3).encode()) for _ in range(count)]


def merge_examples(rng):
    for _ in range(EXAMPLES):
        target, patch = odd_objects(rng, 2)
        target = rng.choice((*[target] * 8, None, b"[{}]"))
        if target and rng.random() < 0.02:
            levels = MAX_VALUE_DEPTH - 4
            target, patch = (b'{"a" :' * levels + text + b"}" * levels for text in (target, patch))
        patcher = MergePatcher(MAX_MERGED_BYTES)
        patcher.merge(target, patch)
        yield target, patch, patcher.merged_bytes
        yield target, patch, rng.choice((patcher.merged_bytes - 1, rng.randint(0, patcher.merged_bytes)))
    # Validation refuses these, so only a damaged log can contain them.
    for text in rb'{"\ud800":null}', rb'{"a":"\ud800","b":null}', b'{"\xff":null}', b'{"a":null,}', b'{"a":{"b":null}':
        yield text, b'{"a":{"c":1}}', MAX_MERGED_BYTES
        yield b'{"a":1}', text, MAX_MERGED_BYTES


def test_merge_gives_the_bytes_and_the_cost_of_the_release_and_is_refused_at_the_same_limit():
    outcomes = common_outcomes(MERGE, list(merge_examples(random.Random(7))))
    kinds = Counter(kind for kind, _, _ in outcomes)
    assert min(kinds["merged"], kinds["unchanged"], kinds["refused"]) > EXAMPLES // 10, "the patches are too simple"


def test_patched_documents_have_the_bytes_sizes_and_checksums_of_the_release():
    rng = random.Random(7)
    series = [odd_objects(rng, 10) for _ in range(EXAMPLES // 10)]
    outcomes = common_outcomes(APPLY, [(*patches[:7], patches[7:]) for patches in series])
    kinds = {result[0] for states in outcomes for result, *_ in states}
    assert kinds == {"applied", "transacted", "too-large"}
