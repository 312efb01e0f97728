"""Lists the optional features. The agent sets up each `Feature` that this module imports, in the order of the imports.

`CONTROLLERS`, `METRICS` and `OPERATIONS` cover the core and all features. The manual's tables are generated from them,
and the chart's Roles, alerts and dashboards are checked against them.
"""
# ruff: noqa: F401

from raftq_k8s.api.http import OPERATIONS as OPERATIONS
from raftq_k8s.api.metric_definitions import CORE_METRICS
from raftq_k8s.controllers.operator import CORE_CONTROLLERS
from raftq_k8s.features.context import Feature

# isort: off
from raftq_k8s.features.application.feature import APPLICATION
from raftq_k8s.features.leader_services.feature import LEADER_SERVICES
from raftq_k8s.features.leases.feature import LEASES
from raftq_k8s.features.singletons.feature import SINGLETONS
from raftq_k8s.features.leader_services.workloads import WORKLOADS  # must follow the two features that it lists

FEATURES = tuple(each for each in globals().values() if isinstance(each, Feature))
CONTROLLERS = sum((each.controllers for each in FEATURES), tuple(CORE_CONTROLLERS))
METRICS = {metric.name: metric for metric in sum((each.metrics for each in FEATURES), tuple(CORE_METRICS))}
