"""Derives the permissions that applying some objects needs, and asks the API server whether the user has them.

Kubernetes lets a user write a role only if the user holds all of its permissions or the verb `escalate`, and bind it
only with all of its permissions or the verb `bind`. An object that stays as it is needs neither.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Any, NamedTuple

from deploy.install.cluster import Context, Object, Unanswered

_RBAC = "rbac.authorization.k8s.io"


class Permission(NamedTuple):
    verb: str
    group: str
    resource: str
    namespace: str
    name: str


class Obstacle(NamedTuple):
    """An object that the user may not write."""

    title: str
    exists: bool
    lacking: list[Permission]

    def __str__(self) -> str:
        verbs: dict[str, set[str]] = {}
        for each in self.lacking:
            verbs.setdefault(each.resource, set()).add(each.verb)
        return f"{self.title}: " + "; ".join(f"{', '.join(sorted(verbs[resource]))} {resource}" for resource in verbs)


class _Key(NamedTuple):
    kind: str
    namespace: str
    name: str


class _Need(NamedTuple):
    key: _Key
    permissions: list[Permission]
    substitute: Permission | None = None
    """A permission that replaces all of `permissions`."""


def find_obstacles(context: Context, namespace: str, objects: Sequence[Object]) -> list[Obstacle]:
    """Return the objects that the user may not create or change. Raises `Unanswered`."""
    if not denied(context, [Permission("*", "*", "*", "", "")]):
        return []
    resources = _discover(context, {each["apiVersion"] for each in objects})

    def key_of(item: Object) -> _Key:
        is_namespaced = resources[item["apiVersion"], item["kind"]]["namespaced"]
        home = (item["metadata"].get("namespace") or namespace) if is_namespaced else ""
        return _Key(item["kind"], home, item["metadata"].get("name", ""))

    wanted = {key_of(each): each for each in objects}
    # Without --namespace, kubectl accepts objects of several namespaces.
    references = [each | {"metadata": {"name": key.name, "namespace": key.namespace}} for key, each in wanted.items()]
    live = {key_of(each): each for each in context.get("--filename", "-", "--ignore-not-found", feed=references)}
    needs: list[_Need] = []
    for key, each in wanted.items():
        if not _contains(live.get(key), each):
            group, resource = each["apiVersion"].rpartition("/")[0], resources[each["apiVersion"], key.kind]["name"]
            write = Permission("patch" if key in live else "create", group, resource, key.namespace, key.name)
            needs += [_Need(key, [write]), *(_needs_to_grant(key, wanted) if group == _RBAC else ())]
    refused = denied(context, [each for need in needs for each in (*need.permissions, need.substitute) if each])
    lacking: dict[_Key, list[Permission]] = {}
    for need in needs:
        if need.substitute is None or need.substitute in refused:
            lacking.setdefault(need.key, []).extend(each for each in need.permissions if each in refused)
    return [
        Obstacle(f"{key.kind} {key.name}{key.namespace and f' in {key.namespace}'}", key in live, permissions)
        for key, permissions in lacking.items()
        if permissions
    ]


def denied(context: Context, permissions: Sequence[Permission]) -> set[Permission]:
    """Return those of `permissions` that the user lacks. Raises `Unanswered`."""
    # A rule can list 64 pods. Asking first without the names saves a request for each.
    in_general = _review(context, {each._replace(name="") for each in permissions})
    return _review(context, {each for each in permissions if each._replace(name="") in in_general})


def _review(context: Context, permissions: Iterable[Permission]) -> set[Permission]:
    if not (asked := sorted(permissions)):
        return set()
    reviews: list[Object] = []
    for each in asked:
        resource, _, subresource = each.resource.partition("/")
        spec = {"resourceAttributes": each._asdict() | {"resource": resource, "subresource": subresource}}
        reviews.append({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec})
    output = 'jsonpath={.status.allowed}{"\\n"}'
    answers = context.ask("create", "--filename", "-", "--validate=false", "--output", output, feed=reviews).split()
    if len(answers) != len(asked):
        raise Unanswered("the API server did not answer every access review")
    return {each for each, answer in zip(asked, answers, strict=True) if answer == "false"}


def _discover(context: Context, versions: Iterable[str]) -> dict[tuple[str, str], Object]:
    """Return the API server's description of each resource, by API version and kind."""
    return {
        (version, each["kind"]): each
        for version in versions
        for each in json.loads(context.ask("get", "--raw", "/api/v1" if version == "v1" else f"/apis/{version}"))[
            "resources"
        ]
        if "/" not in each["name"]
    }


def _needs_to_grant(key: _Key, wanted: dict[_Key, Object]) -> Iterator[_Need]:
    """Yield what it takes to write a role or a binding. A binding to a role outside of `wanted` is not checked."""
    verb, role = "escalate", key
    if reference := wanted[key].get("roleRef"):
        verb = "bind"
        role = _Key(reference["kind"], key.namespace if reference["kind"] == "Role" else "", reference["name"])
    substitute = Permission(verb, _RBAC, f"{role.kind.lower()}s", key.namespace, role.name)
    for rule in wanted.get(role, {}).get("rules") or ():
        fields = [rule.get(field) or () for field in ("verbs", "apiGroups", "resources")]
        granted = product(*fields, [key.namespace], rule.get("resourceNames") or [""])
        yield _Need(key, [Permission(*each) for each in granted], substitute)


def _contains(live: Any, wanted: Any) -> bool:
    """Return whether `live` has every field of `wanted`. The API server adds defaults and drops empty fields."""
    if isinstance(live, dict) and isinstance(wanted, dict):
        return all(_contains(live.get(field), value) for field, value in wanted.items())
    if isinstance(live, list) and isinstance(wanted, list):
        return len(live) == len(wanted) and all(map(_contains, live, wanted, strict=True))
    return bool(live == wanted) or wanted is None or not (live or wanted)
