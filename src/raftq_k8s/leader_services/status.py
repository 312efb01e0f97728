"""What people and programs see of leader Services."""

import msgspec


class ServiceStatus(msgspec.Struct, frozen=True):
    """A leader Service as one agent sees it."""

    namespace: str
    name: str
    source: str
    """Service whose pods may lead."""
    leader: str | None
    """Pod to which the Service leads."""
    works: bool
    """Whether that pod does, as far as this agent knows. It leads on if it does not, as long as no other one can."""
    node: str | None
    """Kubernetes node of that pod."""
    since: str | None
    """Time of the last change, in RFC 3339."""
    reason: str | None
    """Why that pod leads. The possible values stay the same between versions."""
    spares: tuple[str, ...]
    """Ready pods that could take over, the next one first."""
    follows: str | None
    """The annotation `raftq.io/follow`. `None`: the agents choose."""
    problem: str | None
    """What to change, if something is wrong."""
    advice: str | None = None
    """What to change though it leads to a pod: some clients do not reach it."""


class ServiceList(msgspec.Struct, frozen=True):
    services: tuple[ServiceStatus, ...]
    problems: dict[str, str]
    """Namespaces that cannot be read, each with what to do."""
