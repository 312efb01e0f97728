"""Applies `--lease` and `--on-outage`, which decide what a singleton does when it cannot reach the agents.

The wrapper rejects `--lease` together with `--on-outage keep`, so the two options are always changed together.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.wrapper_options import Option, with_option

_KEEP_NOTE: Final = (
    "With --on-outage keep, there is no automatic failover if the program's node is lost or reboots: the program stays "
    "down until you intervene (see docs/optional/wrapper.md#keep-running-during-an-outage). The agents also need the "
    "permission to watch the pods in this namespace, which the Helm value rbac.singletonNamespaces grants."
)


def has_keep(options: Sequence[Option]) -> bool:
    """Return whether these options of `raftq run` include `--on-outage keep`."""
    return dict(options).get("--on-outage", "").strip().lower() == "keep"


class OutageChoice(NamedTuple):
    """The values of `--lease` and `--on-outage`. `None` leaves the wrapper's option as it is."""

    lease_s: float | None = None
    keeps: bool | None = None

    @property
    def is_given(self) -> bool:
        return self != UNCHANGED

    @property
    def notes(self) -> tuple[str, ...]:
        """What the user must know before confirming this choice."""
        return (_KEEP_NOTE,) if self.keeps else ()

    def apply_to(self, options: list[Option]) -> list[Option]:
        """Return the options of `raftq run` after this choice. Raises `CannotAdopt` if they would conflict."""
        if self.keeps:
            return with_option([each for each in options if each.name != "--lease"], "--on-outage", "keep")
        if self.keeps is False:
            options = [each for each in options if each.name != "--on-outage"]
        if self.lease_s is None:
            return options
        if has_keep(options):
            raise CannotAdopt(
                "the singleton uses --on-outage keep, whose lease never expires: to set --lease, add --on-outage stop"
            )
        return with_option(options, "--lease", f"{self.lease_s:g}")


UNCHANGED: Final = OutageChoice()
