"""`make soak-tickets`: the ticket example with its own values, through changes of leader on the test cluster.

During each fault, 16 clients order tickets through the Service `raftq-leader`. At the end, the document must have every
confirmed sale, and no ticket may belong to two orders. The exit code is 1 otherwise.
"""

import argparse
import asyncio
import json
import random
import statistics
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle, islice, pairwise
from typing import Any

from tests.soak import soak_options
from tests.support import timeouts
from tests.support.cluster import cluster_access, images
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import BY_LABEL, Leader, Release, namespace
from tests.support.ticket_sales import EXAMPLE, Sale, audit, buying, server_source
from tests.support.waiting import eventually

CONTAINER = "tickets"
FAULTS = (
    *("transfer", "deletion", "rollout", "all-deleted"),
    *("application-killed", "application-frozen", "agent-killed", "node-lost"),
)
_SALES_AROUND_FAULT = 100


@contextmanager
def _injected(fault: str, release: Release, faults: Faults, leader: str) -> Iterator[None]:
    """Apply a fault to the leader's pod. A lasting fault ends with the block."""
    with ExitStack() as lasting:
        match fault:
            case "transfer":
                release.transfer(next(name for name in release.members if name != leader))
            case "deletion":
                release.kubectl("delete", "pod", leader)
            case "rollout":
                release.restart()
            case "all-deleted":
                release.kubectl("delete", "pod", *release.members)
            case "application-killed":
                faults.killer(release.namespace, [leader], CONTAINER)()
            case "application-frozen":
                lasting.enter_context(faults.stalled(release.namespace, [leader], CONTAINER))
            case "agent-killed":
                faults.killer(release.namespace, [leader], "agent")()
            case "node-lost":
                lasting.enter_context(faults.lost_node(release.get("pod", leader)["spec"]["nodeName"]))
        yield


def _change_leader(fault: str, release: Release, faults: Faults, before: Leader, sales: list[Sale]) -> None:
    def wait_for_sales() -> None:
        wanted = len(sales) + _SALES_AROUND_FAULT
        eventually(lambda: len(sales) >= wanted, "more sales", timeouts.RECOVERY_S)

    wait_for_sales()
    with _injected(fault, release, faults, before.name):
        eventually(lambda: (release.leading() or before).term > before.term, "a new term", timeouts.RECOVERY_S)
        wait_for_sales()


async def _play(fault: str, release: Release, faults: Faults) -> list[Sale]:
    """Sell tickets through one fault, and return those sales."""
    before = release.wait_settled()
    service = release.services[BY_LABEL]
    async with buying(lambda: f"http://{service.address}:8080") as sales:
        await asyncio.to_thread(_change_leader, fault, release, faults, before, sales)
    release.wait_settled()
    if fault in ("application-killed", "application-frozen", "agent-killed"):
        release.kubectl("delete", "pod", before.name)  # so that its back-off does not delay later rounds
    return sales


def _run(release: Release, faults: Faults, options: argparse.Namespace) -> dict[str, Any]:
    say = soak_options.progress(options)
    plan = list(islice(cycle(options.only or FAULTS), options.events))
    random.Random(options.seed).shuffle(plan)
    deadline = time.monotonic() + options.minutes * 60
    pauses: dict[str, list[float]] = {}
    sales: list[Sale] = []
    for number, fault in enumerate(plan, 1):
        assert time.monotonic() < deadline, "the faults did not fit into the time. Fix: raise --minutes"
        sold = asyncio.run(_play(fault, release, faults))
        sales += sold
        pause_s = max(later.answered_at - earlier.answered_at for earlier, later in pairwise(sold))
        pauses.setdefault(fault, []).append(round(pause_s, 2))
        say(f"[{number}/{len(plan)}, {len(sales)} tickets] {fault}: pause of {pause_s:.2f} s")
    leader = release.pods[release.wait_settled().name]
    document = release.read(release.place(leader), "/v1/data", timeouts.CONDITION_S)
    tickets = len({sale.ticket for sale in sales})
    return {"seed": options.seed, "tickets": tickets, **audit(sales, document)._asdict(), "pauses_s": pauses}


def table(result: Mapping[str, Any]) -> str:
    lines = [f"{'fault':20}{'rounds':>8}{'median pause':>14}{'longest':>10}"]
    for fault, seconds in sorted(result["pauses_s"].items()):
        lines.append(f"{fault:20}{len(seconds):8}{statistics.median(seconds):12.2f} s{max(seconds):8.2f} s")
    lines.append("seed {seed}: {tickets} tickets, {lost} lost, {sold_twice} sold twice".format_map(result))
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the soak, and return the exit code."""
    parser = argparse.ArgumentParser(prog="soak-tickets", description=__doc__.partition("\n\n")[2])
    parser.add_argument("--events", type=int, default=50, metavar="N", help="number of faults to inject [50]")
    parser.add_argument("--unguarded", action="store_true", help="run the control, without the term and the conditions")
    options = soak_options.parse(parser, arguments, FAULTS, minutes=40.0)
    if options.events < 1:
        parser.error("--events must be at least 1")
    faults = soak_options.begin(parser.prog)
    image = images.current()
    source = server_source(term=not options.unguarded, conditions=not options.unguarded)
    with cluster_access.open_access() as access, namespace("tickets") as name, Release(access, name) as release:
        release.kubectl("create", "configmap", "tickets", f"--from-literal=server.py={source}")
        values = f"--values={EXAMPLE / 'values.yaml'}", f"--set-string=extraContainers[0].image={image.name}"
        release.install(image, *values)
        result = _run(release, faults, options)
    print(json.dumps(result, indent=2) if options.json else table(result))
    return 1 if result["lost"] or result["sold_twice"] else 0


if __name__ == "__main__":
    sys.exit(main())
