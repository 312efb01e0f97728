"""The status of leader Services, as the HTTP API and the CLI report it."""

import msgspec


class ServiceStatus(msgspec.Struct, frozen=True):
    """The status of a leader Service, as seen by the agent that responds."""

    namespace: str
    """The Kubernetes namespace of the leader Service."""
    name: str
    """The name of the leader Service."""
    source: str
    """The name of the Service from whose pods the active pod is chosen."""
    leader: str | None
    """The name of the active pod, which the leader Service routes to. `None` if there is no active pod."""
    works: bool
    """Whether there is an active pod that is healthy, or terminating but still serving, as far as this agent knows.

    An unhealthy pod stays active until another pod can take over or the pod is gone.
    """
    node: str | None
    """The Kubernetes node on which the active pod runs. `None` if there is no active pod."""
    since: str | None
    """The time at which the active pod last changed, in RFC 3339 format. `None` if there is no active pod."""
    reason: str | None
    """Why the active pod was chosen, or `None` if there is no active pod. The values stay the same between versions."""
    spares: tuple[str, ...]
    """The standby pods, which are ready and could take over, in order of preference."""
    follows: str | None
    """The value of the annotation `raftq.io/follow`. `None` if the agents choose the active pod."""
    problem: str | None
    """What is wrong with the leader Service and, where possible, how to fix it. `None` if no problem is known."""
    advice: str | None = None
    """A warning that a setting of the Service may keep some clients from reaching the active pod, with the remedy."""


class ServiceList(msgspec.Struct, frozen=True):
    services: tuple[ServiceStatus, ...]
    """The leader Services."""
    problems: dict[str, str]
    """An error message for each namespace that the agent cannot read."""
