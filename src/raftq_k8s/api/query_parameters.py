"""Refuses a query parameter that a data route would ignore, because its sender may rely on it, as on a condition.

The known parameters are those that the route declares (see `http.route`). The other routes ignore unknown parameters,
which load balancers and monitoring systems may add.
"""

import re

from aiohttp import web

from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import Route
from raftq_k8s.api.problems import bad_parameter

DATA_ACCESS = frozenset({Access.READ_DOCUMENT, Access.WRITE})
_CONDITION = 'Send a condition in the header If-Match or If-None-Match, or in the list "if" of POST /v1/transactions'
_REMEDIES_FOR_WRITES = {
    **dict.fromkeys(("if", "ifrevision", "revision", "ifmatch", "ifnonematch", "ifpresent", "exists"), _CONDITION),
    "term": 'Send the term in the field "term" of POST /v1/transactions',
    "prefix": "To change several keys, name each of them in a transaction or a patch",
}
"""What to write instead of a parameter, by its name in lower case and without punctuation."""


def check_query(request: web.BaseRequest, route: Route) -> None:
    """Raise `Problem` if `route` is a data route, and the request has a parameter that is unknown or repeated."""
    if route.access not in DATA_ACCESS or not request.rel_url.raw_query_string:
        return
    seen = set()
    for name, value in request.query.items():
        if name in seen:
            raise bad_parameter(f"the query parameter {name} appears twice: send it only once")
        if name in route.query_names:
            seen.add(name)
        elif name or value:  # a stray & is no parameter
            raise bad_parameter(_describe_unknown(name, route))


def _describe_unknown(name: str, route: Route) -> str:
    known = f"only {', '.join(route.query_names)}" if route.query_names else "none"
    sentences = [f"{route.method} {route.path} does not take the query parameter {name[:100]!r}: it takes {known}"]
    if route.access is Access.WRITE and (remedy := _REMEDIES_FOR_WRITES.get(re.sub("[^a-z]", "", name.lower()))):
        sentences.append(remedy)
    elif route.path.endswith("{key}"):
        sentences.append("In a key, write a question mark as %3F")
    elif "prefix" in route.query_names:
        sentences.append("In a prefix, write & as %26")
    return ". ".join(sentences)
