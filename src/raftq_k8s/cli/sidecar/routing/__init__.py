"""Decides how traffic reaches the pods.

- `existing.py`: reads the user's Services and NetworkPolicies.
- `ports.py`: chooses the ports that route to the leader, and the proxy's ports.
- `services.py`: adds the leader's Services, and prepares the agents' DNS names.
- `policy.py`: adds the NetworkPolicy.
"""

from raftq_k8s.cli.sidecar.routing.existing import selector_of
from raftq_k8s.cli.sidecar.routing.policy import network_policy
from raftq_k8s.cli.sidecar.routing.ports import (
    HTTP_PORT,
    METRICS_PORT,
    OWN_PORTS,
    RAFT_PORT,
    Route,
    agent_ports,
    direct_route_settings,
    find_routes,
    proxy_arguments,
    proxy_ports,
)
from raftq_k8s.cli.sidecar.routing.services import leader_services, prepare_discovery

__all__ = [
    "HTTP_PORT",
    "METRICS_PORT",
    "OWN_PORTS",
    "RAFT_PORT",
    "Route",
    "agent_ports",
    "direct_route_settings",
    "find_routes",
    "leader_services",
    "network_policy",
    "prepare_discovery",
    "proxy_arguments",
    "proxy_ports",
    "selector_of",
]
