"""What is read of a release, and what is left out without the right to it."""

import asyncio

import pytest

from raftq_k8s.cli.doctor.installation.diagnosis import _find_troubles, diagnose
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader
from tests.support.cli.listed_neighbors import policy
from tests.support.cli.stored_objects import StoredObjects
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    LABELS,
    claim,
    container,
    event,
    metadata,
    pod,
    ready_pod,
    statefulset,
    storage_class,
    terminated,
)

CRASHED = pod(0, container(BACK_OFF, last_state=terminated(2)))
RECORD = "sh.helm.release.v1.raftq.v1"


def read(api, release=None):
    return asyncio.run(ReleaseReader(api, release).read())


def test_healthy_release_costs_nine_requests_and_needs_only_the_pods():
    api = StoredObjects(pods=[ready_pod(0)])
    seen = read(api)
    has_agents = diagnose(seen).has_agents
    assert (seen.releases[0].is_ready, has_agents, seen.denied, len(api.asked)) == (True, True, (), 9)


@pytest.mark.parametrize("is_listed", [False, True], ids=["chart", "own StatefulSet"])
def test_changed_selector_label_is_named_with_the_command_that_restores_it(is_listed):
    selecting, debugged = statefulset(replicas=2), ready_pod(1)
    selecting["spec"]["selector"] = {"matchLabels": {"app": "shop"}}
    unchanged = ready_pod(0)
    for each, value in ((unchanged, "shop"), (debugged, "debug")):
        each["metadata"]["labels"] = {**each["metadata"]["labels"], "app": value}
    pods = [unchanged, debugged] if is_listed else [unchanged]
    seen = read(StoredObjects(statefulsets=[selecting], pods=pods, unlisted={"raftq-1": debugged}))
    ((name, issue),) = _find_troubles(seen.releases[0])
    assert (name, seen.releases[0].is_ready) == ("raftq-1", False)
    assert "label pod POD app=shop --overwrite" in issue.advice


def test_stuck_release_is_read_with_all_that_belongs_to_it():
    secret = {"metadata": metadata(RECORD, labels={"name": "raftq", "version": "1", "status": "failed"})}
    seen = read(
        StoredObjects(
            statefulsets=[statefulset(2)],
            pods=[CRASHED],
            persistentvolumeclaims=[claim(0)],
            events=[event("raftq-0", "BackOff", "Back-off restarting failed container")],
            storageclasses=[storage_class("fast", is_default=True)],
            secrets=[secret],
            log="last words",
        )
    )
    [release] = seen.releases
    assert (release.missing_pods, release.helm_release) == (["raftq-1"], "raftq")
    assert [each.metadata.name for each in release.claims] == ["data-raftq-0"]
    assert [each.reason for each in release.events.of(release.pods[0].metadata)] == ["BackOff"]
    assert release.storage_classes[0].is_default
    assert release.logs == {("raftq-0", "agent"): "last words of raftq-0/agent"}
    assert (seen.helm[0].info.description, seen.denied) == ("no room", ())


def test_rights_that_are_missing_are_named_once():
    seen = read(StoredObjects(pods=[CRASHED, pod(1, container(BACK_OFF, last_state=terminated(2)))]))
    assert seen.denied == (*("list statefulsets", "list persistentvolumeclaims", "list events"), "get pods/log")
    assert [each.metadata.name for each in seen.releases[0].pods] == ["raftq-0", "raftq-1"]


def test_policies_are_read_without_the_permission_for_the_api_servers_endpoints():
    network = read(StoredObjects(pods=[ready_pod(0)], networkpolicies=[policy()])).releases[0].network
    assert network == ((policy(),), (ready_pod(0),), None)


def test_forbidden_policies_differ_from_no_policies():
    assert read(StoredObjects(pods=[CRASHED])).releases[0].network is None
    assert read(StoredObjects(pods=[CRASHED], networkpolicies=[])).releases[0].network.policies == ()


def test_log_of_a_lost_node_is_no_error():
    assert read(StoredObjects(pods=[CRASHED], log=None)).releases[0].logs == {("raftq-0", "agent"): ""}


def test_releases_of_a_namespace_are_kept_apart():
    other = ready_pod(0)
    other["metadata"]["labels"] = LABELS | {"app.kubernetes.io/instance": "mail"}
    seen = read(StoredObjects(statefulsets=[statefulset()], pods=[other], events=[], persistentvolumeclaims=[]))
    assert [(each.name, len(each.pods)) for each in seen.releases] == [("mail", 1), ("raftq", 0)]


@pytest.mark.parametrize("release", [None, "raftq"])
def test_statefulset_that_argo_cd_has_relabelled_belongs_to_the_pods_that_it_selects(release):
    tracked = statefulset(replicas=1)
    tracked["metadata"]["labels"] = LABELS | {"app.kubernetes.io/instance": "application"}
    tracked["spec"]["selector"] = {"matchLabels": LABELS}
    (seen,) = read(StoredObjects(statefulsets=[tracked], pods=[ready_pod(0)]), release).releases
    assert (seen.name, seen.wanted_pods, seen.is_ready) == ("raftq", ["raftq-0"], True)
    assert read(StoredObjects(statefulsets=[tracked], pods=[]), "application").releases == ()


def test_absent_release_is_looked_for_in_other_namespaces():
    api = StoredObjects(statefulsets=[], pods=[], events=[], persistentvolumeclaims=[])
    assert read(api, "raftq").elsewhere == ()
    assert "/apis/apps/v1/statefulsets" in api.asked
