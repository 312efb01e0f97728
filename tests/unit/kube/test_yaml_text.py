"""The real kubectl reads every string of a printed manifest back unchanged."""

import itertools
import json

import pytest
import yaml

from raftq_k8s.kube.yaml_text import as_yaml
from tests.support import processes
from tests.support.prerequisites import KUBECTL

WORDS = [
    *("Y", "n", "on", "OFF", "yEs", "No", "~", "null", "NULL", "true", "False"),
    *("0o14", "014", "0x1F", "0b1", "-0b1", "1e3", "1E+3", "1_000", "_1", "+1", ".5", "1.", ".inf", "-.INF", ".NaN"),
    *("12:30", "2026-01-02", "2026-1-2T3:04:05Z", "=", "<<", "---", "...", "--1", "--flag", "-u", "a:b", "a#b", "a,b"),
    *("*a", "&a", "!a", "%a", "@a", "`a", "|a", ">a", "[a]", "{a}", "?", "-", "'", '"'),
]
CHARACTERS = "a1 \n\t\r#:\\\0\x1b\x7f\x85\xa0\u2028\ufeff😀"
TEXTS = [
    *WORDS,
    *("".join(each) for length in range(3) for each in itertools.product(CHARACTERS, repeat=length)),
    *("".join(each) for each in itertools.product("a \n\t", repeat=4)),
    *(f"a\n{each}\nb\n" for each in [*CHARACTERS, "", "---", "...", "  b"]),
    "long  words " * 200,
]


@KUBECTL.mark
def test_kubectl_reads_keys_and_values_unchanged():
    spec = {"keys": {text: text for text in TEXTS}, "values": TEXTS, "others": [1, True, {}, []], "last": "a\nb\n\n"}
    manifest = {"apiVersion": "example.com/v1", "kind": "Texts", "metadata": {"name": "texts"}, "spec": spec}
    command = ["kubectl", "label", "--local", "--filename=-", "--output=json", "read=yes"]
    done = processes.run(command, input=f"{as_yaml(manifest)}\n".encode("ascii"), capture_output=True)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["spec"] == spec


@pytest.mark.parametrize("text", ["a\nb", "a\nb\n", "a\nb\n\n", "a\nb ", "\n"])
def test_end_of_the_last_value_is_kept(text):
    assert yaml.safe_load(as_yaml({"last": text}) + "\n") == {"last": text}


def test_ordinary_values_stay_readable():
    limits = {"cpu": 1}
    manifest = {
        "command": ["/bin/app", "--url", "http://a:1/b", '{"a":1}'],
        "one": limits,
        "two": limits,
        "ca": "a\nb\n",
    }
    assert as_yaml(manifest).splitlines() == [
        *("command:", "- /bin/app", "- --url", "- http://a:1/b", "- '{\"a\":1}'"),
        *("one:", "  cpu: 1", "two:", "  cpu: 1"),
        *("ca: |", "  a", "  b"),
    ]
