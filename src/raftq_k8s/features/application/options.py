"""Validates the `application_*` settings and creates the application controller from them."""

import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

import msgspec

from raftq_k8s.features.application.application_controller import ApplicationController, HookTimeouts
from raftq_k8s.features.application.application_lease import ApplicationLease, LeaseTimings
from raftq_k8s.features.application.file_hook import FileHook, is_mount_point
from raftq_k8s.features.application.hooks import Hook, HttpHook, HttpPromotionHook, Webhook
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId, Milliseconds, Term
from raftq_k8s.run.container import container_of_watchdog

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_MIN_ELECTION_TIMEOUTS = 4
"""Minimum ratio of `application_stop_timeout_ms` to `minimum_election_timeout_ms`.

A leader may need one election timeout just to notice that it has been replaced.
"""


class InvalidApplicationOptions(Exception):
    """The `application_*` settings are invalid. The message says which setting is wrong and why."""


class ApplicationOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's `application_*` settings, which are documented in `config/settings.py`."""

    mode: Literal["auto", "off", "exclusive", "fenced"] = "auto"
    exec: str = ""
    webhook: str = ""
    file: str = ""
    status_source: Literal["hook", "put"] = "hook"
    watchdog: int | None = None
    stop_timeout_ms: Milliseconds = 10_000.0
    start_timeout_ms: Milliseconds = 60_000.0
    unhealthy_after_ms: Milliseconds = 30_000.0

    @property
    def has_hook(self) -> bool:
        return bool(self.exec or self.webhook or self.file or self.watchdog is not None or self.status_source == "put")

    @property
    def is_enabled(self) -> bool:
        """Whether the agent manages an application.

        Raises `InvalidApplicationOptions` if the agent was started by `raftq run` and `application_mode` is `off`.
        """
        if self.mode == "off" and self.watchdog is not None:
            raise InvalidApplicationOptions(
                "application_mode off cannot be used with raftq run, because COMMAND would never start"
            )
        return self.mode != "off" and (self.mode != "auto" or self.has_hook)


def create_application_controller(
    options: ApplicationOptions,
    node: Raftq,
    member: MemberId,
    minimum_election_timeout: Milliseconds,
    pod_uid: str = "",
) -> ApplicationController:
    """Create the controller that starts and stops the application.

    Raise `InvalidApplicationOptions` for invalid options.
    """
    _check(options, minimum_election_timeout)
    timings = LeaseTimings(
        minimum_election_timeout,
        options.stop_timeout_ms,
        fenced=options.mode == "fenced",
        unhealthy_after=options.unhealthy_after_ms,
    )
    holder = f"{member}@{_place(options, pod_uid)}"
    controller: ApplicationController
    controller = ApplicationController(
        node,
        member,
        holder,
        ApplicationLease(holder, timings),
        _create_hooks(options, lambda term: controller.application_exited(term)),
        HookTimeouts(
            start=options.start_timeout_ms / 1000,
            stop=options.stop_timeout_ms / 1000,
            renew=min(500.0, options.stop_timeout_ms / 20),
        ),
        stops_within_ms=timings.stops_within_ms,
    )
    return controller


def _check(options: ApplicationOptions, minimum_election_timeout: Milliseconds) -> None:
    if not options.has_hook:
        raise InvalidApplicationOptions(
            f"application_mode {options.mode} needs a way to tell the application its role: set application_exec, "
            "application_webhook or application_file, or set application_status_source to put"
        )
    minimum = _MIN_ELECTION_TIMEOUTS * minimum_election_timeout
    if options.stop_timeout_ms < minimum:
        raise InvalidApplicationOptions(
            f"application_stop_timeout_ms is {options.stop_timeout_ms:g}, but must be at least {minimum:g} (four "
            "times minimum_election_timeout_ms). The minimum gives a replaced leader time to notice the change and "
            "stop the application"
        )
    url = urlsplit(options.webhook)
    if options.webhook and (url.scheme not in ("http", "https") or not url.hostname):
        raise InvalidApplicationOptions(f"application_webhook {options.webhook!r} is not an http(s) URL")
    if options.file and not Path(options.file).parent.is_dir():
        raise InvalidApplicationOptions(f"cannot use application_file {options.file}: its directory does not exist")
    if options.file and is_mount_point(Path(options.file)):
        raise InvalidApplicationOptions(
            f"application_file {options.file} is mounted as a single file, so the agent cannot replace it: mount its "
            "directory instead"
        )


def _create_hooks(options: ApplicationOptions, on_exit: Callable[[Term], None]) -> list[Hook]:
    # Imported late, because these hooks load the watchdog, which an agent without an application does not need.
    from raftq_k8s.features.application.exec_hook import ExecHook
    from raftq_k8s.features.application.watchdog_hook import WatchdogHook

    hooks: list[Hook] = []
    if options.exec:
        hooks.append(ExecHook(_split_command(options.exec)))
    if options.webhook:
        hooks.append(Webhook(options.webhook))
    if options.file:
        hooks.append(FileHook(Path(options.file), options.stop_timeout_ms, on_exit))
    if options.status_source == "put":
        hooks.append(HttpHook(on_exit) if options.watchdog is None else HttpPromotionHook(on_exit))
    if options.watchdog is not None:
        try:
            hooks.append(WatchdogHook(options.watchdog, options.stop_timeout_ms, on_exit))
        except OSError as error:
            raise InvalidApplicationOptions(
                f"cannot use file descriptor {options.watchdog} from application_watchdog ({error.strerror}): remove "
                "this setting, which is only for internal use by raftq run"
            ) from error
    return hooks


def _split_command(text: str) -> list[str]:
    from raftq_k8s.features.application.exec_hook import parse_command

    try:
        command = parse_command(text)
    except ValueError as error:
        raise InvalidApplicationOptions(f"cannot parse application_exec {text!r}: {error}") from error
    if not command:
        raise InvalidApplicationOptions("application_exec contains no command: set a command, or remove the setting")
    return command


def _place(options: ApplicationOptions, pod_uid: str) -> str:
    """Return an ID for the place where the application runs.

    It identifies the container, the pod or the current boot of the machine, or else it is random.

    A restarted agent with the same ID may release the application lease of its predecessor. The ID is therefore random
    if the next agent could not verify that the application has stopped. This applies to a program that reports over
    HTTP, because it outlives its agent. It also applies to `raftq run`, unless that is PID 1 of its container.
    """
    if options.watchdog is not None:
        return container_of_watchdog() or secrets.token_hex(8)
    if options.status_source == "put":
        return secrets.token_hex(8)
    if pod_uid:
        return pod_uid
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return secrets.token_hex(8)
