"""The verdict of `raftq doctor` also rests on the Services, and claims nothing that is unknown."""

import pytest

from raftq_k8s.api.cluster_view import LabelReport
from raftq_k8s.api.traffic import TrafficState, judge_traffic
from raftq_k8s.cli.doctor.endpoints import Mismatch
from raftq_k8s.cli.doctor.release.diagnosis import diagnose
from raftq_k8s.cli.doctor.release.snapshot import ReleaseObjects, ReleaseSnapshot
from raftq_k8s.cli.doctor.verdict import judge, judge_services, judge_without_cluster
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from raftq_k8s.models.outage import Outage
from tests.support.cli.cluster_views import cluster, routed
from tests.support.cli.stuck_objects import SHOP, ready_pod

HEALTHY = cluster(leader_endpoints=("raftq-0",))
WORKING = routed("raftq-leader", "raftq-0")


@pytest.mark.parametrize(
    ("web", "state"),
    [
        pytest.param(routed("web"), TrafficState.DOWN, id="empty"),
        pytest.param(routed("web", "raftq-0", ready=False), TrafficState.DOWN, id="not ready"),
        pytest.param(
            routed("web")._replace(mismatch=Mismatch("role", "master", "leader")), TrafficState.DOWN, id="typo"
        ),
        pytest.param(routed("web", "raftq-0")._replace(ports={"other": "htp"}), TrafficState.DOWN, id="wrong port"),
        pytest.param(routed("web", "raftq-1"), TrafficState.IMPAIRED, id="other pod"),
        pytest.param(routed("web", "raftq-0", "raftq-1"), TrafficState.IMPAIRED, id="also another pod"),
    ],
)
def test_broken_service_overrules_the_agents(web, state):
    verdict = judge_services(HEALTHY, [WORKING, web])
    assert verdict.state is state
    assert "Service web" in verdict.headline


@pytest.mark.parametrize(
    ("view", "services"),
    [
        pytest.param(HEALTHY, [WORKING], id="working"),
        pytest.param(HEALTHY, [], id="Services are unknown"),
        pytest.param(cluster(leader_endpoints=(), outage=Outage(9.0, False)), [routed("web")], id="outage"),
        pytest.param(
            cluster(leader=None, label_holder="raftq-0"),
            [WORKING, routed("direct")._replace(is_direct=True)],
            id="held label",
        ),
    ],
)
def test_verdict_of_the_agents_stands_if_the_services_add_nothing(view, services):
    assert judge_services(view, services) == judge_traffic(view)


def test_outage_names_the_empty_services_if_the_direct_route_still_works():
    unlabelled = cluster(leader_endpoints=(), outage=Outage(9.0, False))
    verdict = judge_services(unlabelled, [routed("web"), routed("direct", "raftq-0")._replace(is_direct=True)])
    assert (verdict.state, verdict.outage) == (TrafficState.DOWN, unlabelled.outage)
    assert verdict.headline.endswith("through the Service web")


def test_service_that_publishes_an_unready_leader_has_no_outage():
    verdict = judge_services(cluster(leader_endpoints=(), outage=Outage(9.0, False)), [routed("web", "raftq-0")])
    assert (verdict.state, verdict.outage) == (TrafficState.IMPAIRED, None)


def test_empty_service_is_an_outage_even_if_no_agent_responds():
    assert [judge(None, [each], None).state for each in (routed("web"), WORKING)] == [
        *(TrafficState.DOWN, TrafficState.UNKNOWN)
    ]


def test_services_answer_what_agents_without_the_kubernetes_api_cannot():
    view = cluster(label=LabelReport())
    assert [judge_services(view, each).state for each in ([], [WORKING])] == [TrafficState.UNKNOWN, TrafficState.OK]


@pytest.mark.parametrize(
    ("pods", "denied", "state"),
    [
        pytest.param([], (), TrafficState.DOWN, id="no pod is ready"),
        pytest.param([], ("list pods",), TrafficState.UNKNOWN, id="pods are hidden"),
        pytest.param([ready_pod(0)], (), TrafficState.UNKNOWN, id="agent does not respond"),
        pytest.param(None, (), TrafficState.UNKNOWN, id="not installed here"),
    ],
)
def test_silent_agents_mean_an_outage_only_if_no_pod_is_ready(pods, denied, state):
    releases = (
        () if pods is None else (ReleaseObjects(name="raftq", pods=tuple(go_json.convert(each, Pod) for each in pods)),)
    )
    assert judge_without_cluster(diagnose(ReleaseSnapshot(releases=releases, denied=denied), SHOP)).state is state
