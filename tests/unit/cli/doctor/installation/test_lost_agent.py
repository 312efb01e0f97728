"""`raftq doctor` reports a StatefulSet from which an update has removed the agent."""

import asyncio

import msgspec
import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader
from raftq_k8s.kube.errors import KubeNotFound
from tests.support.cli.cluster_views import endpoint_slice
from tests.support.cli.listed_routes import ListedRoutes, service
from tests.support.cli.stuck_objects import diagnosis_of, metadata, ready_pod

APP, SIDECAR, LEADER = {"app": "store"}, {"raftq.io/sidecar": "store"}, {"role": "leader"}
REVISION = {"metadata": metadata("store-5eed", labels=APP | SIDECAR)}
SECRET = {"metadata": metadata("store-raftq-auth", labels=SIDECAR)}
CHART_PODS = [ready_pod(0)]


class Namespace(ListedRoutes):
    """A namespace with the StatefulSet `store`, which has `labels`. If they are `None`, it does not exist."""

    def __init__(self, labels, **lists):
        super().__init__(**{"statefulsets": [], "pods": [], "controllerrevisions": [REVISION]} | lists)
        self._labels = labels

    async def call(self, request, decode):
        if not request.path.endswith("/statefulsets/store"):
            return await super().call(request, decode)
        if self._labels is None:
            raise KubeNotFound("404")
        return decode(msgspec.json.encode({"metadata": metadata("store", labels=self._labels)}))


def findings(*selectors, labels=APP, release=None, **lists):
    """Diagnose a namespace that has a Service `clients` for each of `selectors`."""
    api = Namespace(labels, services=[service("clients", each) for each in selectors], **lists)
    return diagnosis_of(asyncio.run(ReleaseReader(api, release).read()), KubeContext("shop", release=release)).findings


@pytest.mark.parametrize("pods", [[], CHART_PODS], ids=["no agent left", "beside another installation"])
@pytest.mark.parametrize("selector", [SIDECAR | LEADER, APP | LEADER, LEADER, APP | {"part": "leader"}], ids=str)
def test_empty_service_is_named_with_the_remedy(selector, pods):
    [finding] = findings(selector, pods=pods, endpointslices=[endpoint_slice("clients")])
    assert (finding.state, finding.check) == (Severity.ERROR, "sidecar")
    assert all(name in finding.found for name in ("store", "clients"))
    assert all(words in finding.advice for words in ("--post-renderer", "raftq sidecar"))


def test_selector_alone_shows_that_the_statefulset_had_the_agent():
    assert [each.check for each in findings(SIDECAR | LEADER, controllerrevisions=[])] == ["sidecar"]


def test_removal_explains_the_missing_installation_even_if_the_service_is_gone_too():
    assert [each.check for each in findings(secrets=[SECRET])] == ["sidecar"]


def test_finished_removal_is_not_reported():
    assert "sidecar" not in [each.check for each in findings(secrets=[])]


@pytest.mark.parametrize(
    ("selector", "others"),
    [
        pytest.param(APP, {}, id="Service without the label"),
        pytest.param({"app": "postgres"} | LEADER, {}, id="Service of other pods"),
        pytest.param(APP | LEADER, {"endpointslices": [endpoint_slice("clients", "store-0")]}, id="has an endpoint"),
        pytest.param(APP | LEADER, {"controllerrevisions": []}, id="never had the agent"),
        pytest.param(SIDECAR | LEADER, {"labels": APP | SIDECAR}, id="still has the agent"),
        pytest.param(SIDECAR | LEADER, {"labels": None}, id="StatefulSet was deleted"),
        pytest.param(SIDECAR | LEADER, {"release": "raftq"}, id="another installation is selected"),
    ],
)
def test_working_installation_gets_no_false_alarm(selector, others):
    assert findings(selector, pods=CHART_PODS, **others) == ()
