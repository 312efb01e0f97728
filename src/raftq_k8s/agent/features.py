"""Lists the optional features. The agent sets them up in the order of `FEATURES`.

`CONTROLLERS`, `METRICS` and `OPERATIONS` cover the core and all features. The chart's Roles, alerts and dashboards are
checked against them, and the manual's tables of metrics and routes are generated from them.
"""

from raftq_k8s.api.http import OPERATIONS as OPERATIONS
from raftq_k8s.api.metric_definitions import CORE_METRICS
from raftq_k8s.controllers.operator import CORE_CONTROLLERS
from raftq_k8s.features.application.feature import APPLICATION
from raftq_k8s.features.leader_services.feature import LEADER_SERVICES
from raftq_k8s.features.leader_services.workloads import WORKLOADS
from raftq_k8s.features.leases.feature import LEASES
from raftq_k8s.features.singletons.feature import SINGLETONS

FEATURES = (
    APPLICATION,
    LEADER_SERVICES,
    LEASES,
    SINGLETONS,
    WORKLOADS,  # must follow LEADER_SERVICES and SINGLETONS, whose workloads it lists
)
CONTROLLERS = sum((each.controllers for each in FEATURES), tuple(CORE_CONTROLLERS))
METRICS = {metric.name: metric for metric in sum((each.metrics for each in FEATURES), tuple(CORE_METRICS))}
