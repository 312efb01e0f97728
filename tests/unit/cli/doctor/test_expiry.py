"""`raftq doctor` names the members whose rules for expiring keys mean something else."""

from types import SimpleNamespace

import msgspec
import pytest

from raftq_k8s.cli.doctor import expiry
from raftq_k8s.kube.objects import Pod
from tests.support.cli.cluster_views import cluster
from tests.support.cli.stuck_objects import metadata

NO_RULES, NO_ANSWER, REFUSED = {"name": "a"}, {}, None


def rules(text):
    return NO_RULES | {"expire_keys": text}


@pytest.fixture
def examine(monkeypatch):
    async def with_answers(*answers, pods=None, problem=None):
        """Return the state and the text of each finding. `problem` is that of the last member."""

        async def fetch_settings(_, address):
            return answers[int(address)]

        monkeypatch.setattr(expiry, "fetch_settings", fetch_settings)
        members = {number: {"http_address": str(number)} for number in range(3)}
        members[2]["problem"] = problem
        client = SimpleNamespace(remote=pods and SimpleNamespace(pods=pods))
        findings = await expiry.examine_expiry(cluster(by_member=members), client)
        return [(each.state.value, each.found) for each in findings]

    return with_answers


async def test_rules_with_the_same_meaning_agree(examine):
    [(state, found)] = await examine(rules("a/=1h,b/=1d"), rules("b/=24h, a/=60m"), rules("a/ = 3600s,b/=1d,"))
    assert state == "ok"
    assert found.endswith("a/=1h,b/=1d on raftq-0, raftq-1, raftq-2")


@pytest.mark.parametrize(("other", "shown"), [(rules("a/=61m"), "a/=61m"), (NO_RULES, "no rules")])
async def test_member_with_other_rules_is_named(examine, other, shown):
    [(state, found)] = await examine(rules("a/=1h"), other, rules("a/=1h"))
    assert state == "warning"
    assert found.endswith(f"a/=1h on raftq-0, raftq-2; {shown} on raftq-1")


@pytest.mark.parametrize(
    ("answer", "problem"), [(NO_ANSWER, None), (REFUSED, None), (rules("a/=1w"), None), (NO_RULES, "timed out")]
)
async def test_member_whose_rules_are_unknown_does_not_differ(examine, answer, problem):
    [(state, found)] = await examine(rules("a/=1h"), rules("a/=1h"), answer, problem=problem)
    assert state == "ok"
    assert found.endswith("unknown on raftq-2")


async def test_cluster_without_rules_gets_no_finding(examine):
    assert await examine(NO_RULES, NO_RULES, NO_ANSWER) == []


async def test_manifests_show_the_rules_of_agents_that_refuse_the_token(examine):
    containers = [{"env": [{"name": "RAFTQ_EXPIRE_KEYS", "value": "a/=1h"}]}, {}, {"args": ["--expire-keys=a/=1h"]}]
    pods = [
        msgspec.convert({"metadata": metadata(f"raftq-{n}"), "spec": {"containers": [{"name": "agent"} | each]}}, Pod)
        for n, each in enumerate(containers)
    ]
    [(state, found)] = await examine(REFUSED, REFUSED, REFUSED, pods=pods)
    assert state == "warning"
    assert found.endswith("a/=1h on raftq-0; no rules on raftq-1; unknown on raftq-2")
