"""A workload is written NAMESPACE/NAME, and a bare name is refused if it could mean two workloads."""

from copy import replace
from dataclasses import dataclass, field

import pytest
import typer

from raftq_k8s.cli.optional.workload_namespace import AmbiguousName, parse_workload, resolve_namespace
from raftq_k8s.kube.errors import KubeUnreachable, error_for_status
from raftq_k8s.kube.resources import DEPLOYMENTS


@dataclass
class ApiWithStatuses:
    """Responds to each request with the HTTP status of its namespace, by default 404."""

    statuses: dict[str, int] = field(default_factory=dict)
    namespace: str = "default"

    def in_namespace(self, namespace):
        return replace(self, namespace=namespace)

    async def get(self, _resource, name):
        if (status := self.statuses.get(self.namespace, 404)) != 200:
            raise error_for_status(status, name)
        return {}


@pytest.mark.parametrize(
    ("statuses", "agents", "expected"),
    [
        ({"default": 200}, "shop", "default"),
        ({"default": 200, "shop": 403}, "shop", "default"),
        ({"shop": 200}, "shop", "shop"),
        ({"default": 403, "shop": 200}, "shop", "shop"),
        ({}, "shop", "default"),
        ({"default": 200}, "default", "default"),
        ({"default": 200, "": 200}, "", "default"),
    ],
)
async def test_bare_name_means_the_only_readable_object(statuses, agents, expected):
    assert await resolve_namespace(ApiWithStatuses(statuses), DEPLOYMENTS, "jobs", agents) == expected


async def test_bare_name_in_both_namespaces_is_refused_with_both_spellings():
    with pytest.raises(AmbiguousName, match="shop/jobs or default/jobs"):
        await resolve_namespace(ApiWithStatuses({"default": 200, "shop": 200}), DEPLOYMENTS, "jobs", "shop")


async def test_failed_request_does_not_count_as_a_missing_object():
    with pytest.raises(KubeUnreachable):
        await resolve_namespace(ApiWithStatuses({"default": 200, "shop": 500}), DEPLOYMENTS, "jobs", "shop")


@pytest.mark.parametrize(
    ("text", "option", "expected"),
    [
        ("shop/jobs", None, ("shop", "jobs")),
        ("shop/jobs", "shop", ("shop", "jobs")),
        ("jobs", "shop", ("shop", "jobs")),
        ("jobs", "", ("", "jobs")),
        ("jobs", None, (None, "jobs")),
    ],
)
def test_namespace_comes_from_the_name_or_the_option(text, option, expected):
    assert parse_workload(text, option) == expected


@pytest.mark.parametrize(("text", "option"), [("shop/", None), ("/jobs", None), ("a/b/c", None), ("shop/jobs", "mail")])
def test_malformed_or_contradictory_name_is_refused(text, option):
    with pytest.raises(typer.BadParameter, match=text):
        parse_workload(text, option)
