"""An HTTP API that also serves the routes and metrics of optional features."""

from raftq_k8s.api.server import HttpApi
from raftq_k8s.features.application import feature as application_feature
from raftq_k8s.features.leader_services import feature as services_feature
from raftq_k8s.features.leader_services.workloads import WorkloadApi
from raftq_k8s.features.leases import feature as leases_feature
from raftq_k8s.features.singletons import feature as singletons_feature


def api_with_features(*arguments, elections=None, **options) -> HttpApi:
    """Create an `HttpApi` that serves `elections`, its parts' application, and the features of `fake_operator`."""
    api = HttpApi(*arguments, **options)
    operator = api.parts.operator
    services = operator and operator.leader_services
    if api.parts.application is not None:
        application_feature.serve(api, api.parts.application)
    if services is not None:
        services_feature.serve(api, services)
    if operator is not None:
        leases_feature.serve(api, operator.leases)
    if elections is not None:
        singletons_feature.serve(api, elections, operator and operator.tokens)
    api.add(WorkloadApi(api, elections, services))
    return api
