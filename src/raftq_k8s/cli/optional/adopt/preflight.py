"""The table of checks that `raftq adopt` runs before it stops a program.

To add a check, write a function in `checks/` and list it here. The user sees the results in the order of the table.
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from raftq_k8s.cli.optional.adopt.checks import agents, manifest, neighbors, ports, room
from raftq_k8s.cli.optional.adopt.checks.proposal import Concern, ProposedAdoption

_CHECKS: Final[tuple[Callable[[ProposedAdoption], Iterable[Concern]], ...]] = (
    # Does only one instance of the program run?
    manifest.check_isolation,
    manifest.check_replicas,
    neighbors.check_foreign_pods,
    # Can the wrapper be added, and can it reach the agents?
    manifest.check_operating_system,
    manifest.check_not_paused,
    manifest.check_reserved_names,
    manifest.check_reserved_paths,
    manifest.check_memory_limit,
    agents.check_pull_secrets,
    agents.check_dns_policy,
    agents.check_egress,
    agents.check_ca,
    # Can the standby pod start and become ready?
    room.check_room,
    room.check_readiness_port,
    room.check_claims,
    room.check_disks,
    manifest.check_other_containers,
    ports.check_probes_and_hooks,
    neighbors.check_autoscalers,
    neighbors.check_disruption_budgets,
    # Do clients still reach the program?
    ports.check_services,
    ports.check_other_follows,
    ports.check_leader_services,
    # Is the program still probed and stopped as before?
    manifest.check_own_probes,
    manifest.check_pre_stop_hook,
    manifest.check_stop_signal,
    # Do later deployments still work?
    manifest.check_name_length,
    manifest.check_image_updates,
    manifest.check_manifest_file,
    # What could not be checked?
    neighbors.check_unreadable_lists,
)


class PreflightResult(NamedTuple):
    refusals: tuple[str, ...]
    """The obstacles to the adoption, each in the form of an error message."""
    warnings: tuple[str, ...]
    has_room_for_surge: bool
    """Whether a rollout can start a third pod."""

    @property
    def error(self) -> str:
        """All refusals as one error message."""
        if len(self.refusals) == 1:
            return self.refusals[0]
        numbered = (f"[{number}] {_as_sentence(each)}" for number, each in enumerate(self.refusals, 1))
        return f"found {len(self.refusals)} obstacles. {' '.join(numbered)}".removesuffix(".")

    def as_notes(self, preface: str) -> tuple[str, ...]:
        """Return the refusals, each after the sentence `preface`, followed by the warnings."""
        return *(f"{preface} {_as_sentence(each)}" for each in self.refusals), *self.warnings


def run_checks(proposal: ProposedAdoption) -> PreflightResult:
    """Run every check, even after a refusal, so that the user learns of all obstacles together."""
    concerns = [concern for check in _CHECKS for concern in check(proposal)]
    return PreflightResult(
        refusals=tuple(each.text for each in concerns if each.effect == "refusal"),
        warnings=tuple(each.text for each in concerns if each.effect != "refusal"),
        has_room_for_surge=all(each.effect != "no surge" for each in concerns),
    )


def _as_sentence(message: str) -> str:
    return f"{message[0].upper()}{message[1:]}."
