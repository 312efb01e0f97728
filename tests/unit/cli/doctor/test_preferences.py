"""`raftq doctor` names each preference that matches no member, and no other."""

import json
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from raftq_k8s.cli.doctor import preferences
from raftq_k8s.cli.doctor.preferences import (
    PREFERENCES,
    Preferences,
    check_in_kubernetes,
    examine_preferences,
    settings_in_manifest,
)
from raftq_k8s.kube.objects import EndpointSlice, ObjectMeta, Pod, StatefulSet
from raftq_k8s.kube.resources import STATEFUL_SETS
from tests.support.cli.cluster_views import cluster
from tests.support.cli.stuck_objects import metadata

PEERS = "raftq-0=127.0.0.1:7400,raftq-1=127.0.0.1:7401,raftq-2=127.0.0.1:7402"


async def found(wanted, zones="abc", *, replicas=3, start=0, revision="new", nofailover="", away=()):
    """Return the texts of the findings. `zones` has one letter for each existing pod, or `-` if it has no zone."""
    names = [f"raftq-{start + number}" for number in range(len(zones))]
    pod = metadata(names[0], labels={"controller-revision-hash": revision})
    pod["annotations"] = {"raftq.io/nofailover": nofailover} if nofailover else {}
    spec = {"replicas": replicas, "ordinals": {"start": start}}
    statefulset = {"metadata": metadata("raftq"), "spec": spec, "status": {"updateRevision": "new"}}
    endpoints = [
        {"targetRef": {"name": name}, "zone": zone.strip("-") or None} for name, zone in zip(names, zones, strict=True)
    ]

    async def get(resource, name):
        return msgspec.convert(*((statefulset, StatefulSet) if resource is STATEFUL_SETS else (pod, ObjectMeta)))

    slices = [msgspec.convert({"metadata": metadata("raftq-headless-x"), "endpoints": endpoints}, EndpointSlice)]
    api = SimpleNamespace(get=get, list=AsyncMock(return_value=slices))
    return [
        each.found for each in await check_in_kubernetes(api, names[0], "raftq-headless", wanted, {*names} - {*away})
    ]


async def test_every_preference_without_a_member_is_named_with_what_exists():
    priority, nofailover, zone = await found(Preferences({0, 3}, "nowhere"), "ab-", nofailover="2,7")
    assert all(word in priority for word in ("leaderPriority", "lists 3,", "raftq-0, raftq-1, raftq-2"))
    assert "nofailover lists 7," in nofailover
    assert all(word in zone for word in ("nowhere", "raftq-0 is in a", "raftq-1 is in b", "raftq-2 is in no zone"))


async def test_ordinals_begin_where_the_statefulset_says():
    assert await found(Preferences({7}), start=5) == []
    assert len(await found(Preferences({0}), start=5)) == 1


@pytest.mark.parametrize(
    ("wanted", "situation"),
    [
        pytest.param(Preferences({0, 2}, "c"), {"nofailover": "1"}, id="all match"),
        pytest.param(Preferences({2}, "c"), {"zones": "ab"}, id="a pod is being replaced"),
        pytest.param(Preferences({2}, "c"), {"zones": "ab-", "away": ["raftq-2"]}, id="a node was deleted"),
        pytest.param(Preferences({4}, "d"), {"replicas": 5}, id="scaling up"),
        pytest.param(Preferences({4}, "d"), {"revision": "old"}, id="a rollout replaces the settings"),
    ],
)
async def test_preference_that_may_match_is_not_reported(wanted, situation):
    assert await found(wanted, **situation) == []


@pytest.mark.parametrize(
    ("settings", "states"),
    [
        ({"leader_priority": "2=1"}, []),
        ({"leader_priority": "3=1"}, ["warning"]),
        ({"leader_priority": "3=1", "peers": f"{PEERS},raftq-3=127.0.0.1:7403"}, []),
        ({"leader_zone": "a", "service": "raftq"}, ["warning"]),
        ({}, []),
        (None, ["skipped"]),
    ],
    ids=str,
)
async def test_settings_of_a_running_agent_are_checked_without_kubernetes(monkeypatch, settings, states):
    monkeypatch.setattr(preferences, "fetch_settings", AsyncMock(return_value=settings))
    findings = await examine_preferences(None, cluster(by_member={2: {"role": "away"}}), SimpleNamespace(remote=None))
    assert [each.state.value for each in findings] == states


@pytest.mark.parametrize(("priority", "states"), [("2=1", []), ("3=1", ["warning"])])
def test_command_checks_the_given_settings(raftq, tmp_path, priority, states):
    flags = ("--name", "raftq-0", "--data", str(tmp_path), "--peers", PEERS, "--leader-priority", priority)
    findings = json.loads(raftq("doctor", "--json", "--", *flags)[1])["findings"]
    assert [each["state"] for each in findings if each["check"] == PREFERENCES] == states


def test_manifest_counts_only_where_it_shows_the_value():
    variables = {"RAFTQ_LEADER_PRIORITY": "$(OTHER)", "RAFTQ_LEADER_ZONE": "a", "RAFTQ_SERVICE": "headless"}
    env = [{"name": name, "value": value} for name, value in variables.items()]
    spec = {"containers": [{"name": "raftq", "env": env, "args": ["--leader-zone=b"]}]}
    pod = msgspec.convert({"metadata": metadata("raftq-0"), "spec": spec}, Pod)
    assert settings_in_manifest(pod) == {"service": "headless"}
