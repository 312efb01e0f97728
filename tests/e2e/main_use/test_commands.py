"""Commands of `raftq` in the pods of the chart, and those of the documentation that look at a release."""

import json
import re
from collections.abc import Iterator
from functools import partial

import pytest

from tests.support.cluster.cluster_access import Image, run
from tests.support.cluster.raftq_release import MEMBERS, Release
from tests.support.documented_commands import command_blocks
from tests.support.waiting import eventually


def in_pod(release: Release, member: str, *words: str) -> str:
    return release.kubectl("exec", member, "--", "raftq", *words)


def test_doctor_finds_no_problem_in_a_healthy_release(release: Release) -> None:
    """While a pod does not respond, there is a problem."""
    checks = ("volume", "DNS", "peers", "kubernetes", "bootstrap", "leader", "label")

    def all_ok() -> bool:
        findings = json.loads(in_pod(release, release.wait_settled().name, "doctor", "--json"))["findings"]
        states = {finding["check"]: finding["state"] for finding in findings}
        return all(states.get(check) == "ok" for check in checks)

    eventually(all_ok, f"{', '.join(checks)} to be ok")


def test_status_in_any_pod_names_the_leader(release: Release) -> None:
    def shown_in(member: str) -> bool:
        leader = release.wait_settled()
        shown = json.loads(in_pod(release, member, "status", "--json"))
        return (shown["leader"], {each["name"] for each in shown["members"]}) == (leader.name, {*MEMBERS})

    for member in MEMBERS:
        eventually(partial(shown_in, member), f"{member} to show the leader and all members")


def test_transfer_command_moves_leadership_and_label(release: Release) -> None:
    """On a busy machine one attempt may fail, or another election follow."""

    def moved() -> bool:
        before = release.wait_settled()
        successor = next(member for member in MEMBERS if member != before.name)
        said = in_pod(release, before.name, "transfer", successor)
        after = release.wait_settled()
        return successor in said and after.name == successor and after.term > before.term

    eventually(moved, "a transfer to the named member")


def test_data_written_in_one_pod_is_read_in_another(release: Release) -> None:
    first, *_, last = MEMBERS
    in_pod(release, first, "data", "put", "told-by-command", '"blue"')
    assert in_pod(release, last, "data", "get", "told-by-command").strip() == '"blue"'


def test_upgrade_keeps_the_values_of_the_secret(release: Release, image: Image) -> None:
    def secret() -> str:
        return release.kubectl("get", "secret", "raftq-auth", "--output", "jsonpath={.data}")

    before = secret()
    assert before
    release.upgrade(image)
    assert secret() == before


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
