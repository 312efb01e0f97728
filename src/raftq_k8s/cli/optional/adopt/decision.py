"""Decides how to turn a Deployment into a singleton.

There are three outcomes. Normally, the result is the manifest of the adopted Deployment. If a tool such as Helm manages
the Deployment, the result is a list of steps for the user. If an adoption is unsafe or impossible, `CannotAdopt` is
raised. A Deployment that is already adopted may get an update instead (`update.py`). The checks are listed in
`preflight.py`. This module performs no I/O, and takes objects as the Kubernetes API returns them.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from typing import Final, NamedTuple

from raftq_k8s.cli.common.suggestions import kubectl_in
from raftq_k8s.cli.optional.adopt.advice import plan_steps, plan_update_step
from raftq_k8s.cli.optional.adopt.agents_ca import ConfigMapKey, choose_ca
from raftq_k8s.cli.optional.adopt.checks.manifest import describe_pause
from raftq_k8s.cli.optional.adopt.checks.ports import find_leader_services
from raftq_k8s.cli.optional.adopt.checks.proposal import ProposedAdoption
from raftq_k8s.cli.optional.adopt.checks.room import has_room_for_port
from raftq_k8s.cli.optional.adopt.field_managers import find_scaler, find_writer
from raftq_k8s.cli.optional.adopt.follow import followed_by
from raftq_k8s.cli.optional.adopt.injection import (
    RECORD,
    AdoptedProgram,
    AgentsInfo,
    Record,
    add_wrapper,
    chosen_options,
    election_of,
    find_container,
    read_record,
    recorded_program,
    remove_wrapper,
    wrapper_patch,
)
from raftq_k8s.cli.optional.adopt.patches import Manifest, merge
from raftq_k8s.cli.optional.adopt.plan import (
    Adoption,
    Advice,
    CannotAdopt,
    CommandMissing,
    Removal,
    Step,
    WorkloadSnapshot,
)
from raftq_k8s.cli.optional.adopt.preflight import run_checks
from raftq_k8s.cli.optional.adopt.source import is_file_wrapped
from raftq_k8s.cli.optional.adopt.update import UNCHANGED, OutageChoice, Update, find_tls_loss, plan_update
from raftq_k8s.cli.optional.wrapper_options import find_wrapped, is_wrapper, words_of
from raftq_k8s.features.leader_services.definition import FOLLOW_ANNOTATION
from raftq_k8s.kube.resources import AUTOSCALERS

_REMOVAL_STEPS: Final = (
    "(1) Remove the Deployment's autoscaler or KEDA ScaledObject, if it has one. Scale the Deployment to 0, and wait "
    "until its pods have terminated. (2) Remove raftq run and its readiness probe, restore the program's own probes, "
    "and set replicas: 1 and strategy: {type: Recreate}. If a leader Service routes to the program, remove "
    f"its annotation {FOLLOW_ANNOTATION}"
)


class Choices(NamedTuple):
    """What the user has chosen on the command line of `raftq adopt`."""

    container: str | None = None
    command: Sequence[str] = ()
    stop_signal: str = ""
    trial_s: float | None = None
    outage: OutageChoice = UNCHANGED
    ca_config_map: ConfigMapKey | None = None
    keeps_args: bool = False
    """Whether `command` is the image's ENTRYPOINT, which the container's `args` follow. Otherwise it replaces them."""


_NO_CHOICES: Final = Choices()


def decide(found: WorkloadSnapshot, agents: AgentsInfo, choices: Choices = _NO_CHOICES) -> Adoption | Advice | None:
    """Plan the adoption of a Deployment, or return `None` if it uses `raftq run` and no change is unfinished.

    Returns `Advice` if another tool manages the Deployment. Raises `CannotAdopt` or `InvalidRecord`.
    """
    record = read_record(found.deployment)
    if election_of(found.deployment["spec"]["template"]) is not None and not (record and record.change):
        if choices.command and (record is None or tuple(choices.command) != record.program.command):
            raise CannotAdopt(
                "the Deployment is already adopted: to change its command, edit the part after `--` in the manifest"
            )
        return None
    return decide_again(found, agents, choices)


def decide_update(
    found: WorkloadSnapshot, agents: AgentsInfo, choices: Choices = _NO_CHOICES
) -> tuple[Update, Advice | None]:
    """Plan the update of a Deployment that already runs under `raftq run`. Raises `CannotAdopt` or `InvalidRecord`.

    If another tool manages the Deployment and an update is due, also returns the step that the user must take.
    """
    wrapped = find_wrapped(found.deployment["spec"]["template"]["spec"])
    assert wrapped is not None
    proposal = ProposedAdoption(found=found, original=found.deployment, container=wrapped, agents=agents)
    has_room = has_room_for_port(proposal)
    update = plan_update(
        found.deployment, agents, choices.stop_signal, choices.trial_s, choices.outage, has_room_for_port=has_room
    )
    if not update.patch:
        return update, None
    if (writer := find_writer(found.deployment, update.container)) is not None:
        step = plan_update_step(found.deployment, update.patch)
        return update, Advice(writer, (step,), update.notes, merge(found.deployment, update.patch))
    _check_not_paused(found.deployment)
    return update, None


def decide_again(found: WorkloadSnapshot, agents: AgentsInfo, choices: Choices = _NO_CHOICES) -> Adoption | Advice:
    """Plan the adoption of a Deployment. If the Deployment is already adopted, plan as if it were not.

    The options that the user has added to `raftq run`, and the user's own source of the CA certificate, are kept.
    Returns `Advice` if another tool manages the Deployment, and lists any obstacles in its notes. Raises `CannotAdopt`
    or `InvalidRecord`.
    """
    record = read_record(found.deployment)
    original = found.deployment if record is None else _without_wrapper(found.deployment, record)
    if election_of(original["spec"]["template"]) is not None:
        raise CannotAdopt(
            "cannot generate a manifest, because this Deployment uses raftq run, but raftq adopt has no record of "
            "adding it; keep using your own manifest"
        )
    wrapped = find_wrapped(found.deployment["spec"]["template"]["spec"])
    if wrapped is not None and (obstacle := find_tls_loss(wrapped, agents)) is not None:
        raise CannotAdopt(obstacle.removesuffix("."))
    container = _choose_container(found, original, choices.container, record)
    given = AdoptedProgram(container, tuple(choices.command), choices.keeps_args, choices.stop_signal)
    program = _complete_program(given, original, record)
    _check_not_nested(program.apply_to(find_container(original, program.container)))
    # The option of an existing wrapper is more recent than the record.
    stop_signal = program.stop_signal if wrapped is None else choices.stop_signal
    writer = _find_writer(found, program.container)
    chosen = choices.outage.apply_to(chosen_options(found.deployment, stop_signal, choices.trial_s))
    proposal = ProposedAdoption(
        found=found,
        original=original,
        container=find_container(original, program.container),
        agents=_with_own_ca(agents, found.deployment),
        options=dict(chosen),
        writer=writer,
    )
    result = run_checks(proposal)
    # The manifest of a finished adoption can always be printed, because that stops no program.
    is_finished = wrapped is not None and record is not None and not record.change
    if result.refusals and writer is None and not is_finished:
        raise CannotAdopt(result.error)
    if not program.has_command and not proposal.container.get("command"):
        raise CommandMissing(program.container, proposal.container.get("args") or (), writer)
    patch = wrapper_patch(
        original,
        program,
        proposal.agents,
        chosen,
        has_room_for_surge=result.has_room_for_surge,
        has_room_for_port=has_room_for_port(proposal),
    )
    notes = (*result.as_notes("Fix this first."), *choices.outage.notes)
    leaders = find_leader_services(proposal)
    if writer is not None:
        stop, *start = plan_steps(original, patch, writer, find_scaler(found.own_autoscalers))
        return Advice(writer, (stop, *_follow_steps(proposal, leaders), *start), notes, merge(original, patch))
    names = tuple(each["metadata"]["name"] for each in leaders)
    return Adoption(original, patch, add_wrapper(original, program, patch), notes, names)


def decide_removal(found: WorkloadSnapshot) -> Removal:
    """Plan how to undo the adoption of a Deployment. Raises `CannotAdopt` or `InvalidRecord`."""
    record = read_record(found.deployment)
    if record is None:
        raise CannotAdopt(
            "there is no adoption to undo, because raftq adopt has no record of adopting this Deployment. If you "
            f"added raftq run by hand or with patches, remove it in two separate changes: {_REMOVAL_STEPS}"
        )
    # A tool that has only added a label, for example, must not keep the user from undoing the adoption.
    if (writer := _find_writer(found, record.program.container, must_own_container=True)) is not None:
        raise CannotAdopt(
            f"cannot undo the adoption, because the Deployment is now managed by {writer}. Change the Deployment's "
            f"source files instead, and deploy each step separately: {_REMOVAL_STEPS}"
        )
    original = _without_wrapper(found.deployment, record)
    autoscalers = found.own_autoscalers
    _check_not_paused(original)
    replicas = original["spec"].get("replicas", 1)
    for each in autoscalers:
        if 0 < replicas < (least := each["spec"].get("minReplicas") or 1):
            raise CannotAdopt(
                f"cannot undo the adoption: without raftq run, the autoscaler {each['metadata']['name']} would run "
                f"the program in {least} pods at the same time. First set the autoscaler's minReplicas and "
                f"maxReplicas to {replicas}, or delete the autoscaler"
            )
    return Removal(original, record, tuple(_describe_removal(found)))


def _describe_removal(found: WorkloadSnapshot) -> Iterator[str]:
    for each in found.own_autoscalers:
        if (most := each["spec"]["maxReplicas"]) > 1:
            yield (
                f"The autoscaler {each['metadata']['name']} may start up to {most} pods. Without raftq run, each pod "
                "will run the program."
            )
    if AUTOSCALERS.kind in found.unreadable:
        yield (
            "Your account is not allowed to list autoscalers. Make sure that none will scale the Deployment up, "
            "because each pod will run the program."
        )
    if is_file_wrapped(found.deployment):
        yield (
            "The manifest file that you last applied has raftq run, so the next kubectl apply would add it again and "
            "could start a second instance of the program. Before you continue, run this command with --print added, "
            "and save the output. After the adoption is undone, replace the Deployment in that file with that output."
        )


def _follow_steps(proposal: ProposedAdoption, leaders: Sequence[Manifest]) -> Iterator[Step]:
    election = f"election/{proposal.name}"
    for each in leaders:
        if followed_by(each) != election:
            name = each["metadata"]["name"]
            yield Step(
                f"Annotate the leader Service {name}, so that it routes to the pod that runs the program. If that "
                "Service has a source file, add the annotation there too. To annotate the live Service, run: "
                + kubectl_in(proposal.namespace, f"annotate service {name} {FOLLOW_ANNOTATION}={election}")
            )


def _without_wrapper(deployment: Manifest, record: Record) -> Manifest:
    """Return a copy of the Deployment without the `raftq run` wrapper.

    Raises `CannotAdopt` if the adopted container no longer exists.
    """
    try:
        return remove_wrapper(deployment, record)
    except KeyError:
        raise CannotAdopt(
            f"the annotation {RECORD} refers to the container {record.program.container}, which no longer exists: "
            "restore the container's name, or remove the annotation"
        ) from None


def _with_own_ca(agents: AgentsInfo, deployment: Manifest) -> AgentsInfo:
    """Return `agents` with the source of the CA certificate that the user has chosen earlier, if there is one."""
    for volume in deployment["spec"]["template"]["spec"].get("volumes") or ():
        if agents.has_tls and volume["name"] == "raftq" and "projected" in volume:
            return replace(agents, ca=choose_ca(agents.ca, volume["projected"].get("sources") or ()))
    return agents


def _check_not_paused(deployment: Manifest) -> None:
    if (message := describe_pause(deployment)) is not None:
        raise CannotAdopt(message)


def _find_writer(found: WorkloadSnapshot, container: str, *, must_own_container: bool = False) -> str | None:
    scaler = find_scaler(found.own_autoscalers)
    writer = find_writer(found.deployment, container, must_own_container=must_own_container)
    return writer or (scaler and f"KEDA (ScaledObject {scaler})")


def _check_not_nested(container: Manifest) -> None:
    words = words_of(container)
    if any(is_wrapper(words[index:]) for index in range(len(words))):  # it may follow an entrypoint such as tini
        raise CannotAdopt(
            f"the command for the container {container['name']} includes raftq run. The adoption adds a second raftq "
            "run, under which the program would never start. Either keep the Deployment as it is, or pass only the "
            "program's own command after `--`"
        )


def _complete_program(given: AdoptedProgram, original: Manifest, record: Record | None) -> AdoptedProgram:
    """Fill in what `given` lacks from the record of an earlier adoption of the same container."""
    if record is None or record.program.container != given.container:
        return given
    recorded = recorded_program(original, record)
    program = given if given.has_command else recorded
    return replace(program, stop_signal=given.stop_signal or recorded.stop_signal)


def _choose_container(found: WorkloadSnapshot, original: Manifest, container: str | None, record: Record | None) -> str:
    """Choose the container to run as a singleton. Raises `CannotAdopt` if the choice is unclear."""
    names = [each["name"] for each in original["spec"]["template"]["spec"]["containers"]]
    if record is not None and container is None:
        container = record.program.container
    if container is None and len(names) > 1:
        problem = (
            f"has several containers ({', '.join(names)}): use --container to select the one to run as a singleton. "
            "The other containers will also run in the standby pod"
        )
    elif container and container not in names:
        problem = f"has no container {container} (its containers are: {', '.join(names)})"
    else:
        return container or str(names[0])
    if (writer := next(filter(None, (_find_writer(found, each) for each in names)), None)) is not None:
        managed = f"is managed by {writer}, so raftq adopt will only print the steps for you to take"
        problem = f"{managed}. However, the Deployment {problem}"
    raise CannotAdopt(f"the Deployment {problem}")
