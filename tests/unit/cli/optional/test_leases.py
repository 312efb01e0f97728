"""`raftq leases` shows the holders of the monitored Kubernetes Leases, and why a Lease expired."""

import io
import json
import re
import time
from copy import replace

import pytest
from rich.console import Console

from raftq_k8s.cli.optional.leases import draw
from raftq_k8s.status.leases import HolderEnd, LeaseList, LeaseStatus


def ago(seconds):
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - seconds))


RELEASED = HolderEnd("released", ago(3 * 3_600 + 720), "its holder is dead")
ORDERS = LeaseStatus(
    namespace="orders",
    name="orders-operator",
    holder="orders-operator-7d9c5b6f4-x2x7k_0c7e1c6e-93a0-4b6e-8a4f-3f1c2d5e6f70",
    since=ago(3 * 3_600 + 720),
    released=2,
    ran_out=0,
    last=RELEASED,
    problem=None,
)
FREE = replace(ORDERS, name="free", holder=None, since=None, released=0, last=None)


def picture(*leases, width=120):
    console = Console(file=io.StringIO(), width=width)
    console.print(draw(LeaseList(leases)))
    return "\n".join(line.rstrip() for line in console.file.getvalue().splitlines())


def test_holder_is_shown_by_its_pod(snapshot):
    taken = ago(3 * 3_600 + 750)  # computed here, because the module may have been imported long ago
    orders = replace(ORDERS, since=taken, last=HolderEnd("released", taken, "its holder is dead"))
    text = picture(orders, FREE)
    assert "orders-operator-7d9c5b6f4-x2x7k " in text
    snapshot(text)


def test_sentences_below_the_table_say_what_to_change():
    why = "the end of x was not proven: nobody saw how the container manager of x ended"
    ran_out = replace(ORDERS, name="a", last=HolderEnd("ran-out", ago(60), why))
    text = picture(
        ran_out, replace(ORDERS, name="b", problem="correct it"), replace(ORDERS, name="c", advice="name it")
    )
    assert re.search(f"✗ orders/a: .*{why}", " ".join(text.split()))
    assert "✗ orders/b: correct it" in text
    assert "✗ orders/c: name it" in text


def test_leases_are_listed(raftq, node):
    here = ("--server", node.guarded_url, "--token-file", str(node.token_file))
    code, output, _ = raftq("leases", *here)
    assert code == 1, "one has a problem"
    assert "shop/orders-operator" in output
    assert [each["name"] for each in json.loads(raftq("leases", "--json", *here)[1])["leases"]] == [
        "orders-operator",
        "mail-operator",
    ]


@pytest.mark.parametrize("arguments", [(), ("--watch",), ("--json",)])
def test_agent_that_releases_none_says_where_to_list_them(raftq, arguments):
    code, output, error = raftq("leases", *arguments)
    assert (code, output) == (1, "")
    assert re.search("releaseLeases.*NAMESPACE/LEASE", error)
