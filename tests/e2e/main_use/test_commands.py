"""The commands of the runbooks that look at a release."""

import re
from collections.abc import Iterator

import pytest

from tests.support.cluster.cluster_access import Image, run
from tests.support.cluster.raftq_release import Release
from tests.support.documented_commands import command_blocks
from tests.support.waiting import eventually

PROXY = "raftq-proxy"
NOT_IN_EVERY_CLUSTER = re.compile(
    r"certificates|podmonitors|port-forward|orders-leader|orders-operator|deployment/jobs|"
    r"raftq (services|elections|leases)"
)


def commands() -> Iterator[str]:
    """Each `kubectl` command of the runbooks, without what it is piped into."""
    for block in command_blocks():
        if block.page.startswith("docs/runbooks/"):
            for line in block.commands.splitlines():
                command = line.partition(" #")[0].partition(" | ")[0].strip()
                if command.startswith("kubectl") and not NOT_IN_EVERY_CLUSTER.search(command):
                    yield command


@pytest.mark.long
@pytest.mark.parametrize("command", sorted(set(commands()), key=lambda each: (PROXY in each, each)))
def test_documented_command_works(release: Release, image: Image, command: str) -> None:
    """`raftq status` and `raftq doctor` also fail while a pod does not respond."""
    if PROXY in command:  # these come last, so the others run with the default values
        release.upgrade(image, "--set-json", 'proxy.ports=[{"name": "web", "port": 8081, "targetPort": 8080}]')
    release.wait_settled()
    words = ("bash", "-c", command.replace("--namespace raftq", f"--namespace {release.namespace}"))
    eventually(lambda: [run(*words)], "exit code 0")
