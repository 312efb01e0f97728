"""What an optional feature declares, and what its `setup` function receives."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from raftq_k8s.api.metric_definitions import MetricInfo
from raftq_k8s.api.server import HttpApi
from raftq_k8s.config.resolve import ResolvedConfig
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.operator import ControllerInfo
from raftq_k8s.kube.runtime import Manager
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.state.commands import ElectionStarting


@dataclass(frozen=True)
class FeatureContext:
    resolved: ResolvedConfig
    node: Raftq
    manager: Manager
    http: HttpApi
    kubernetes: Context | None
    """The context of the core's controllers, or `None` if the agent does not use the Kubernetes API."""
    on_singleton_start: list[Callable[[ElectionStarting], None]] = field(default_factory=list)


class Feature(NamedTuple):
    setup: Callable[[FeatureContext], None]
    """Adds the feature's controllers, routes and metrics, if it is enabled. It runs before any part starts."""
    metrics: tuple[MetricInfo, ...] = ()
    controllers: tuple[ControllerInfo, ...] = ()
    """The controllers that use the Kubernetes API."""
