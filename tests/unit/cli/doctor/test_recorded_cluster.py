"""`raftq doctor` reports a bootstrap ConfigMap that records another cluster than the leader's."""

import json
import shlex
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.environment import check_bootstrap_record
from raftq_k8s.cli.doctor.recorded_cluster import check_recorded_cluster
from raftq_k8s.controllers.bootstrap.record import ClusterNode, decide_upkeep, parse_config_map
from raftq_k8s.kube.objects import ConfigMap, ObjectMeta
from raftq_k8s.raft.membership import BootstrapRecord, Member
from tests.support.cli.cluster_views import cluster

OTHER = {"cluster": "new", "record": '{"members":{"raftq-2":"5eed"},"firstTerm":2000}', "term": "2001"}


def config_map(data):
    return ConfigMap(ObjectMeta("raftq-bootstrap", "uid", "1"), data)


@pytest.mark.parametrize(
    ("recorded", "seen", "state"),
    [
        ("new", cluster(leader_for_s=31.0), Severity.ERROR),
        ("new", cluster(leader_for_s=None), Severity.ERROR),
        ("new", cluster(leader_for_s=29.0), Severity.WARNING),
        ("new", cluster(leader=None), Severity.OK),
        ("c", cluster(leader_for_s=31.0), Severity.OK),
        ("", cluster(leader_for_s=31.0), Severity.OK),
    ],
)
async def test_other_cluster_is_an_error_once_the_leader_has_had_time(planned, recorded, seen, state):
    api = AsyncMock(**{"get.return_value": config_map(OTHER | {"cluster": recorded})})
    assert (await check_bootstrap_record(api, planned, seen)).state is state


@pytest.mark.parametrize(("recovered_from", "remaining"), [("", ()), ("c", ()), ("older,c", ("older",))])
def test_remedy_lets_the_leader_record_a_cluster_that_is_not_replaced(recovered_from, remaining):
    data = OTHER | {"recovered-from": recovered_from}
    advice = check_recorded_cluster(parse_config_map(config_map(data)), cluster()).advice
    patched = data | json.loads(shlex.split(advice.splitlines()[-1])[-1])["data"]
    found = parse_config_map(config_map({key: value for key, value in patched.items() if value is not None}))
    write = decide_upkeep(found, ClusterNode(BootstrapRecord("c", (Member("raftq-0", "5eed"),), 1), leading_term=4))
    assert (write.record.cluster, write.recovered_from) == ("c", remaining)


def test_new_leader_of_a_replaced_cluster_is_not_given_time():
    found = parse_config_map(config_map(OTHER | {"recovered-from": "c"}))
    assert check_recorded_cluster(found, cluster(leader_for_s=1.0)).state is Severity.ERROR


def test_no_patch_is_offered_while_the_recorded_cluster_runs():
    seen = cluster(by_member={0: {"other_clusters": {"raftq-2": "new"}}, 2: {"role": "away"}})
    finding = check_recorded_cluster(parse_config_map(config_map(OTHER)), seen)
    assert (finding.state, "raftq-2" in finding.advice, "patch" in finding.advice) == (Severity.ERROR, True, False)
