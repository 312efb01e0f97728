"""The verdict of `raftq doctor` also rests on the Services, and claims nothing that is unknown."""

import pytest

from raftq_k8s.cli.doctor.command import describe_installation
from raftq_k8s.cli.doctor.endpoints import Mismatch
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects, ReleaseSnapshot
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from raftq_k8s.status.routing import Outage
from raftq_k8s.status.verdict.facts import Installation, LabelReport
from raftq_k8s.status.verdict.traffic import REACHES_NO_LEADER, TrafficState, judge_traffic
from tests.support.cli.cluster_views import cluster, routed
from tests.support.cli.stuck_objects import diagnosis_of, ready_pod

HEALTHY = cluster(leader_endpoints=("raftq-0",))
WORKING = routed("raftq-leader", "raftq-0")


def judge_services(view, services):
    return judge_traffic(view, describe_installation(None, services))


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
def test_broken_service_is_named_although_the_agents_see_no_fault(web, state):
    verdict = judge_services(HEALTHY, [WORKING, web])
    assert verdict.state is state
    assert "Service web" in verdict.headline


@pytest.mark.parametrize(
    ("view", "services"),
    [
        pytest.param(HEALTHY, [WORKING], id="working"),
        pytest.param(HEALTHY, [], id="Services are unknown"),
        pytest.param(cluster(leader_endpoints=(), outage=Outage(9.0, False)), [routed("web")], id="outage"),
        pytest.param(cluster(leader_endpoints=(), outage=Outage(9.0, False)), [WORKING], id="unready leader"),
        pytest.param(
            cluster(leader=None, label_holder="raftq-0", leader_endpoints=("raftq-0",)),
            [WORKING, routed("direct")._replace(is_direct=True)],
            id="held label",
        ),
    ],
)
def test_verdict_of_the_agents_stands_if_the_services_add_nothing(view, services):
    assert judge_services(view, services) == judge_traffic(view)


def test_verdict_names_each_broken_service_with_its_fault():
    portless = routed("api", "raftq-0")._replace(ports={"other": "htp"})
    verdict = judge_services(HEALTHY, [routed("web"), WORKING, portless])
    assert verdict.headline.endswith("the Services web, api")
    assert verdict.cause == "web has no endpoint, and api has no endpoint for port htp"


def test_empty_service_is_an_outage_even_if_no_agent_responds():
    assert [judge_services(None, [each]).state for each in (routed("web"), WORKING)] == [
        *(TrafficState.DOWN, TrafficState.UNKNOWN)
    ]


def test_unready_pods_whose_agents_do_not_respond_may_still_get_traffic():
    verdicts = [judge_traffic(None, Installation([each.route], True)) for each in (routed("web"), WORKING)]
    assert [(each.state, each.headline == REACHES_NO_LEADER) for each in verdicts] == [
        *((TrafficState.DOWN, True), (TrafficState.DOWN, False))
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
    diagnosis = diagnosis_of(ReleaseSnapshot(releases=releases, denied=denied))
    assert judge_traffic(None, describe_installation(diagnosis, None)).state is state
