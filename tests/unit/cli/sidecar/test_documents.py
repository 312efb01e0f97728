"""Manifests keep their meaning on their way through the filter, however people save them."""

import json

import pytest

from raftq_k8s.cli.sidecar import documents
from raftq_k8s.cli.sidecar.documents import Unreadable, read, write, write_json
from tests.support import processes
from tests.support.prerequisites import KUBECTL

FIRST = "# a comment\nkind: ConfigMap\ndata:\n  text: |\n    größer\n    ---\n"
SECOND = "kind: Secret\nmetadata: {name: b}\n"
BOTH = [{"kind": "ConfigMap", "data": {"text": "größer\n---\n"}}, {"kind": "Secret", "metadata": {"name": "b"}}]
STREAM = f"{FIRST}---\n{SECOND}"
WORDS = """on, 'on', Off, y, "n", 0755, '0755', 0o14, 1.10, "1.10", 1e3, 0x1F, 1_000, -0, +1, 12:30, 2026-01-02, =, ~,
  Null, True, yEs, NO, _1, 08, .5, 1e999, -0b1, 123456789012345678901, !!str 12, !!int "12", ! 12, !!binary eA==,
  2026-01-02 03:04:05, a b, größer, "\\U0001F600", 3.0, 1.2096e+06, 1e30, 1e-7, nULL, <<, !own 12,
  0x1ffffffffffffffff, "it\\'s\""""
AMBIGUOUS = f"""\
apiVersion: example.com/v1
kind: Words
metadata: {{name: words}}
spec:
  values: [{WORDS}]
  keys: {{on: 1, 0755: 2, 1.10: 3, 12: 4, "<<": 5, 1: 6}}
  empty:
  first: &first {{a: 1, b: [yes]}}
  second: &second {{a: 2, c: 3}}
  merged: {{b: 0, <<: [*first, *second], c: 4}}
  folded: a

    b
  kept: |+
    a

"""


def manifests(data):
    return [each.manifest for each in read(data)]


@pytest.mark.parametrize(
    "data",
    [
        STREAM.encode(),
        STREAM.replace("\n", "\r\n").encode("utf-8-sig"),
        STREAM.encode("utf-16"),
        f"\n---\n# nothing\n---\n{FIRST}---   \nnull\n--- # the second\n{SECOND}---".encode(),
        FIRST.encode() + f"---\n{SECOND}".encode("utf-8-sig"),
        f"{FIRST}...\n--- {json.dumps(BOTH[1])}".encode(),
        json.dumps({"kind": "List", "items": BOTH}, indent="\t").encode(),
        "\n".join(map(json.dumps, BOTH)).encode(),
        f"kind: List\nitems:\n- {json.dumps(BOTH[0])}\n- {{kind: List, items: [{json.dumps(BOTH[1])}]}}\n".encode(),
    ],
    ids=["plain", "BOM, CRLF", "UTF-16", "empty documents", "two files", "markers", "JSON", "JSON lines", "List"],
)
def test_every_form_of_the_input_gives_the_same_manifests(data):
    assert manifests(data) == BOTH
    assert manifests(write(BOTH, read(data)).encode()) == BOTH


def test_unchanged_document_keeps_its_text_and_comments():
    assert write([BOTH[0], {"kind": "New"}], read(STREAM.encode())) == f"---\n{FIRST}---\nkind: New\n"


@KUBECTL.mark
@pytest.mark.parametrize(
    "text", [AMBIGUOUS, '{"apiVersion": "a/v1", "kind": "A", "spec": [1.10, 1e3, "on", "\\ud83d\\ude00"]}']
)
def test_kubectl_reads_a_rewritten_document_like_the_original(text):
    def as_kubectl_reads(stream):
        command = ["kubectl", "label", "--local", "--filename=-", "--output=json", "read=yes"]
        return processes.run(command, input=stream.encode(), capture_output=True, check=True).stdout

    rewritten = write(manifests(text.encode()), originals=())
    assert text not in rewritten
    assert as_kubectl_reads(rewritten) == as_kubectl_reads(text)
    assert as_kubectl_reads(write_json(manifests(text.encode()))) == as_kubectl_reads(text)


@pytest.mark.parametrize(
    ("word", "value"),
    [("no", False), ("Null", None), ("3.0", 3), ("1.2096e+06", 1209600), ("0.5", 0.5), ("0755", 493), ("nO", "nO")],
)
def test_unquoted_word_has_the_value_that_kubectl_gives_it(word, value):
    [manifest] = manifests(f"kind: A\nb: {word}".encode())
    assert bool(manifest["b"]) is bool(value)
    assert repr(json.loads(write_json([manifest]))["items"][0]["b"]) == repr(value)


@pytest.mark.parametrize("word", ["${SECONDS}", "$PORT", "__REPLICAS__", "yes", "Off", "n"])
def test_rewritten_document_keeps_a_word_that_envsubst_or_kustomize_may_still_read(word):
    assert write(manifests(f"kind: A\nb: {word}".encode()), originals=()) == f"---\nkind: A\nb: {word}\n"


def test_whole_number_in_json_is_an_integer():
    assert repr(manifests(b'{"kind": "A", "b": 7000.0}')[0]["b"]) == "7000"


def test_block_at_the_end_of_a_file_gets_the_line_break_that_kubectl_adds():
    assert manifests(b"kind: A\nb: |\n  text") == [{"kind": "A", "b": "text\n"}]


def test_apostrophe_may_be_escaped_between_double_quotes():
    [manifest] = manifests(rb"""{kind: A, double: "it\'s", single: 'a\', plain: a\'b}""")
    assert manifest == {"kind": "A", "double": "it's", "single": "a\\", "plain": "a\\'b"}


def test_alias_is_a_copy_so_that_a_new_pod_label_does_not_reach_the_selector():
    [manifest] = manifests(b"kind: A\nselector: &labels {app: a}\nlabels: *labels\n")
    manifest["labels"]["new"] = "label"
    assert manifest["selector"] == {"app": "a"}


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (f"{STREAM}---\nkind: A\nb: c: d\n".encode(), "line 12 is not valid YAML"),
        (f"{STREAM}---\nreplicas: 3\n".encode(), "line 11 .* no field kind"),
        (b"kind: A\nname: {{ .Release.Name }}\n", "must be rendered first"),
        (b"kind: A\nb: *missing\n", "no anchor"),
        (b"kind: A\nb: &loop [*loop]\n", "no anchor"),
        (b"kind: \xff\n", "UTF-8"),
        (b"kind: A\0\n", "control characters"),
        (b"kind: A\nb: " + b"[" * 5000 + b"]" * 5000, "nest"),
        (b'{"kind": "A", "b": ' + b"[" * 200 + b"]" * 200 + b"}", "nested"),
        (
            b"kind: A\n0: &0 [%s]\n" % (b"a" * 1000)
            + b"".join(b"%d: &%d [*%d, *%d]\n" % (n + 1, n + 1, n, n) for n in range(60)),
            "aliases expand",
        ),
    ],
    ids=range(10),
)
@pytest.mark.slow
def test_bad_input_is_refused_with_its_cause(data, cause):
    with pytest.raises(Unreadable, match=cause):
        read(data)


def test_input_beyond_the_limit_is_refused():
    with pytest.raises(Unreadable, match="larger than 64 MiB"):
        read(bytes(documents.MAX_BYTES + 1))
