"""The user-facing part of `raftq adopt`: shows the plan, asks for confirmation, and reports the result."""

import asyncio
import json
import os
import shlex
import sys
import textwrap
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import msgspec
import yaml
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli import client_options
from raftq_k8s.cli.adopt.changeover import ChangedMeanwhile, Changeover, PodsRemain, StepFailed
from raftq_k8s.cli.adopt.decision import (
    Adoption,
    Advice,
    CannotAdopt,
    CommandMissing,
    decide,
    decide_again,
    decide_removal,
    guarded_source,
    has_unguarded_file,
)
from raftq_k8s.cli.adopt.guard import InvalidRecord, guard_of
from raftq_k8s.cli.adopt.patches import Manifest, changes
from raftq_k8s.cli.adopt.running import GuardRemoved, guard_program
from raftq_k8s.cli.adopt.surroundings import Release, find_release, read_command, read_surroundings
from raftq_k8s.cli.kubeconfig import ClusterOptions, KubernetesError
from raftq_k8s.cli.kubernetes_api import KubernetesApi
from raftq_k8s.cli.output import Exit, confirm, fail, print_result, show
from raftq_k8s.client import Client

_SHORT = 80
"""Maximum number of characters of a value in the table of planned changes."""
_NO_WAY_BACK = (
    "The Deployment's earlier revisions will be deleted. Otherwise, kubectl rollout undo could start the program "
    "without raftq run."
)


class Unfinished(Exception):
    """The command failed after it may have changed the Deployment, so the program may be stopped."""


class Conversation:
    """Runs `raftq adopt`, `raftq adopt --print` or `raftq adopt --remove` for one Deployment, and prints the output."""

    def __init__(self, api: KubernetesApi, namespace: str, name: str, *, is_confirmed: bool, as_json: bool) -> None:
        self._api = api
        self._namespace = namespace
        self._name = name
        self._title = f"{namespace}/{name}"
        self._is_confirmed = is_confirmed
        self._as_json = as_json

    async def adopt(
        self, options: ClusterOptions, release_name: str | None, container: str | None, command: Sequence[str]
    ) -> int:
        """Adopt the Deployment, and return the exit code.

        `options` and `release_name` select the Helm release of raftq that will run the singleton's election.
        """
        found = await read_surroundings(self._api, self._namespace, self._name)
        release = await find_release(self._api, options.namespace or None, release_name)
        changeover = Changeover(self._api, found.deployment, self._report)
        async with self._hinted(changeover):
            plan = decide(found, release.agents, container, command)
        if plan is None:
            return await self._clean(changeover)
        if isinstance(plan, Advice):
            return self._advise(plan)
        async with _connected(options, release) as client:
            pods = {pod["metadata"]["name"] for pod in await changeover.pods()}
            for each in (await client.elections()).elections:
                if each.full_name == self._title and each.runs and each.holder not in pods:
                    raise CannotAdopt(
                        f"the election {self._title} is already in use by {each.holder}, which is not a pod of this "
                        "Deployment: stop that singleton first"
                    )
            await changeover.check(plan.guarded)
            if not self._as_json:
                show(self._draw(plan))
            facts = [f"{self._title} will stop now, and restart after all of its current pods have terminated."]
            if (
                refused := confirm(
                    facts, "The program will be down until the new pods have started.", is_confirmed=self._is_confirmed
                )
            ) is not None:
                return refused
            with self._continued(changeover):
                started = await guard_program(changeover, plan, client.elections)
        others = f", with {', '.join(started.waiting)} on standby" if started.waiting else ""
        text = f"{self._title} now runs as a singleton in {started.holder}{others}"
        notes = [*plan.notes]
        if has_unguarded_file(plan.original):
            notes.append(
                "Your manifest file does not use raftq run yet, so the next kubectl apply could run two instances of "
                "the program. In that file, replace the Deployment with the output of the following command (add any "
                f"--namespace, --release or --context that you just used): raftq adopt {self._title} --print"
            )
            text += f"\n{notes[-1]}"
        result = {"deployment": self._title, "pod": started.holder, "waiting": started.waiting, "notes": notes}
        print_result(self._as_json, result, text)
        return 0

    async def print_manifest(
        self, options: ClusterOptions, release_name: str | None, container: str | None, command: Sequence[str]
    ) -> int:
        """Print the Deployment's manifest with the `raftq run` wrapper added (`--print`), and return the exit code."""
        found = await read_surroundings(self._api, self._namespace, self._name)
        release = await find_release(self._api, options.namespace or None, release_name)
        async with self._hinted(Changeover(self._api, found.deployment)):
            plan = decide_again(found, release.agents, container, command)
        if isinstance(plan, Advice):
            return self._advise(plan)
        manifest = guarded_source(plan)
        warning = (
            f"# Run `raftq adopt {self._title}` before you apply this manifest. Otherwise, two instances of the "
            "program will run."
        )
        print_result(self._as_json, manifest, f"{warning}\n{_as_yaml(manifest)}")
        present = guard_of(found.deployment["spec"]["template"])
        if present != guard_of(manifest["spec"]["template"]):
            advice = (
                f"run raftq adopt {self._title} first, with the same arguments but without --print"
                if present is None
                else "the current pods use a different --election or --server"
            )
            print(
                "raftq: do not apply this manifest yet, because the program would run in the old and the new pods at "
                f"the same time: {advice}",
                file=sys.stderr,
            )
        return 0

    async def remove(self) -> int:
        """Remove the `raftq run` wrapper from the Deployment (`--remove`), and return the exit code.

        Changes made since the adoption, such as a new image, are kept.
        """
        found = await read_surroundings(self._api, self._namespace, self._name)
        plan = decide_removal(found)
        changeover = Changeover(self._api, found.deployment, self._report)
        await changeover.check(plan.original)
        for note in plan.notes:
            self._report(f"· {note}")
        if replicas := plan.original["spec"].get("replicas", 1):
            fact = f"{self._title} will stop now, and restart after all of its current pods have terminated."
            consequence = (
                f"The program will then run in {replicas} pod{'s' if replicas != 1 else ''} without raftq run. "
                "Nothing will then prevent several instances from running at the same time."
            )
            text = f"{self._title} is no longer adopted, and runs without raftq run" + (
                f" in {replicas} pods at the same time" if replicas > 1 else ""
            )
        else:
            fact, consequence = (
                f"{self._title} will stop now.",
                "It will stay stopped, because it had 0 replicas before the adoption.",
            )
            text = f"{self._title} is no longer adopted, and is scaled to 0"
        if (refused := confirm([fact], consequence, is_confirmed=self._is_confirmed)) is not None:
            return refused
        with self._continued(changeover):
            await changeover.change(plan.original, plan.record)
        print_result(self._as_json, {"deployment": self._title, "notes": plan.notes}, text)
        return 0

    @asynccontextmanager
    async def _hinted(self, changeover: Changeover) -> AsyncIterator[None]:
        """Add the container's current command line to a `CommandMissing` error, as a hint for the user.

        The message stays unchanged if that command cannot be read or may contain secrets.
        """
        try:
            yield
        except CommandMissing as error:
            if error.has_variables:
                raise
            words = await read_command(self._api, await changeover.pods(), error.container)
            if not words:
                raise
            raise CannotAdopt(
                f"{error}. The container's PID 1 is currently `{shlex.join(words)}`. Pass that command, or the "
                "entrypoint script that started it"
            ) from None

    def _advise(self, advice: Advice) -> int:
        """Print the manual steps for adopting a Deployment that a tool such as Helm manages. Return the exit code 1."""
        steps = [step._asdict() for step in advice.steps]
        print_result(self._as_json, advice._asdict() | {"steps": steps}, self._draw_advice(advice))
        return Exit.FAILURE

    async def _clean(self, changeover: Changeover) -> int:
        """Delete an adopted Deployment's ReplicaSets that do not use its singleton election.

        A rollback to such a ReplicaSet could start a second instance of the program. Asks for confirmation first, and
        returns the exit code.
        """
        strangers = [each["metadata"]["name"] for each in await changeover.strangers(changeover.current)]
        text = f"{self._title} is already adopted"
        if strangers:
            facts = [f"{text}, but these ReplicaSets do not use its election: {', '.join(strangers)}"]
            consequence = "They will be deleted, so that a rollback cannot start a second instance of the program."
            if (refused := confirm(facts, consequence, is_confirmed=self._is_confirmed)) is not None:
                return refused
            await changeover.delete_strangers()
            text += (
                ". Deleted these ReplicaSets, so that a rollback cannot start a second instance of the program: "
                f"{', '.join(strangers)}"
            )
        print_result(self._as_json, {"deployment": self._title, "deleted": strangers}, text)
        return 0

    @contextmanager
    def _continued(self, changeover: Changeover) -> Iterator[None]:
        """Wrap a change of the Deployment. If the change stops partway, tell the user how to recover."""
        advice = (
            f"The Deployment {self._title} may be stopped. Run the same command again to resume. To restore the "
            f"original Deployment, run this with the same kubeconfig context: raftq adopt {self._title} --remove"
        )
        try:
            yield
        except (KubernetesError, PodsRemain, ChangedMeanwhile, StepFailed) as error:
            if not changeover.has_begun:
                raise
            raise Unfinished(f"{error}. {advice}") from error
        except (asyncio.CancelledError, KeyboardInterrupt):
            fail(f"interrupted. {advice}", Exit.INTERRUPTED)
            raise

    def _report(self, step: str) -> None:
        if not self._as_json:
            print(f" {step}", flush=True)

    # ------------------------------------------------------------------------------------------------------------ texts

    def _draw(self, plan: Adoption) -> RenderableType:
        grid = Table.grid(padding=(0, 2, 0, 0))
        for field, before, after in changes(plan.original, plan.patch):
            short = field.removeprefix("spec.").removeprefix("template.spec.")
            grid.add_row(short, _describe_change(before, after))
        notes = [Text(f"· {note}") for note in (_NO_WAY_BACK, *plan.notes)]
        parts: list[RenderableType] = [
            Text(f"Planned changes to run {self._title} as a singleton with a standby pod:"),
            Text(),
            grid,
            Text(),
            *notes,
        ]
        return Padding(Group(*parts), (1, 1), expand=False)

    def _draw_advice(self, advice: Advice) -> str:
        lines = [
            f"{self._title} is managed by {advice.writer}, which would interfere with the adoption, so nothing was "
            "changed."
        ]
        lines += [
            "Make these changes in the source of the Deployment, and deploy each step separately.",
            "If you combine the steps, two instances of the program will run at the same time.",
            "",
        ]
        for number, step in enumerate(advice.steps, 1):
            lines.append(f"{number}. {step.text}")
            if step.patch is not None:
                lines += ["", *(f"    {line}" for line in _as_yaml(step.patch).splitlines()), ""]
        return "\n".join([*lines, *(f"· {note}" for note in advice.notes)])


def _describe_change(before: Any, after: Any) -> str:
    if after is None:
        return "removed"
    if before is None:
        return _as_text(after)
    if isinstance(after, list) and after[-len(before) :] == before:
        return f"{shlex.join(after[: -len(before)])} {_as_text(before)}"
    return f"{_as_text(before)}  →  {_as_text(after)}"


def _as_text(value: Any) -> str:
    """Format a manifest value as one line, truncated to `_SHORT` characters. `--print` shows the full values."""
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        text = shlex.join(value)
    else:
        text = json.dumps(value).replace('"', "") if isinstance(value, dict | list) else str(value)
    return textwrap.shorten(text, _SHORT, placeholder=" …")


def _as_yaml(manifest: Manifest) -> str:
    return yaml.safe_dump(manifest, sort_keys=False, width=100).rstrip()


@asynccontextmanager
async def _connected(options: ClusterOptions, release: Release) -> AsyncIterator[Client]:
    """Yield a client that is connected, through the kubeconfig, to the agents of a Helm release."""
    chosen = msgspec.structs.replace(options, namespace=release.namespace)
    await asyncio.to_thread(client_options.use_cluster, chosen, release.name)
    try:
        async with client_options.make_client(os.environ["RAFTQ_SERVER"].split(), None) as client:
            yield client
    finally:
        await asyncio.to_thread(client_options.leave_cluster)


async def converse(
    options: ClusterOptions,
    namespace: str,
    name: str,
    work: Callable[[Conversation], Awaitable[int]],
    *,
    is_confirmed: bool,
    as_json: bool,
) -> int:
    """Connect to the Kubernetes API, run `work` for the Deployment `name`, and return the exit code.

    Errors are printed. An empty `namespace` means the namespace of the kubeconfig context.
    """
    try:
        async with KubernetesApi(msgspec.structs.replace(options, namespace=namespace)) as api:
            return await work(Conversation(api, api.namespace, name, is_confirmed=is_confirmed, as_json=as_json))
    except (CannotAdopt, InvalidRecord, KubernetesError, PodsRemain, ChangedMeanwhile, StepFailed) as error:
        return fail(f"adopt failed for {name}, and nothing was changed: {error}", Exit.FAILURE)
    except GuardRemoved as error:
        return fail(f"could not adopt {name}, so the original Deployment was restored: {error}", Exit.FAILURE)
    except Unfinished as error:
        return fail(str(error), Exit.OUTCOME_UNKNOWN)
