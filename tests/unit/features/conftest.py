"""The fixture `api` is the Kubernetes API. Tests of routes replace it by importing that of the HTTP API."""

from tests.support.api.fixtures import application, http, leader_services, operations, raftq  # noqa: F401
from tests.support.api.schemas import problems_match_their_schema  # noqa: F401
from tests.support.kube.fixtures import api, overload, server_tls  # noqa: F401
