"""The time without a Ready leader, as the agents report it."""

import msgspec


class Outage(msgspec.Struct, frozen=True):
    """A period in which no Ready pod has the leader label."""

    duration_s: float
    """Seconds that the outage has lasted."""
    at_least: bool
    """Whether the outage may have begun earlier, before the agent started or while it could not read the pods."""
