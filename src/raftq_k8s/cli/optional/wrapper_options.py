"""Finds the `raftq run` wrapper in a pod's manifest, and reads and changes its options."""

import posixpath
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from raftq_k8s.util.text_input import trim

_STOP_SIGNALS: Final = (
    {"HUP": 1, "INT": 2, "QUIT": 3, "USR1": 10, "USR2": 12, "ALRM": 14, "TERM": 15, "STKFLT": 16, "URG": 23}
    | {"VTALRM": 26, "PROF": 27, "WINCH": 28, "IO": 29, "POLL": 29, "PWR": 30, "RTMIN": 34, "RTMAX": 64}
    | {f"RTMIN+{offset}": 34 + offset for offset in range(31)}
    | {f"RTMAX-{offset}": 64 - offset for offset in range(31)}
)
"""The Linux signals that `raftq run --stop-signal` accepts. The CLI may run on a system that has other signals."""


class Option(NamedTuple):
    name: str
    value: str


def is_wrapper(words: Iterable[str]) -> bool:
    program, action, *rest = [*words, "", ""]
    return posixpath.basename(program) == "raftq" and action == "run" and "--" in rest


def words_of(container: Mapping[str, Any]) -> list[str]:
    return [*(container.get("command") or ()), *(container.get("args") or ())]


def find_wrapped(pod: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the first container that uses `raftq run`, or `None` if there is none. `pod` is the pod's `spec`."""
    return next((each for each in pod["containers"] if is_wrapper(words_of(each))), None)


def read_options(container: Mapping[str, Any]) -> list[Option]:
    """Return the options of `raftq run` in a container that uses it, in their order."""
    words = words_of(container)
    own = words[2 : words.index("--")]
    options = []
    while own:
        name, equals, value = own.pop(0).partition("=")
        if not equals and own and not own[0].startswith("--"):
            value = own.pop(0)
        options.append(Option(name, value))
    return options


def options_of(container: Mapping[str, Any]) -> dict[str, str]:
    """Return the last value of each option of `raftq run`. The result is empty if the container does not use it."""
    return dict(read_options(container)) if is_wrapper(words_of(container)) else {}


def with_option(options: list[Option], name: str, value: str) -> list[Option]:
    """Return `options` with one option set. An option that is already present keeps its position."""
    changed = [Option(name, value) if each.name == name else each for each in options]
    return changed if name in dict(options) else [*changed, Option(name, value)]


def with_options(container: Mapping[str, Any], options: Sequence[Option]) -> dict[str, list[str]]:
    """Return the fields (`command`, `args` or both) that change when `options` replace those of `raftq run`."""
    words = words_of(container)
    command = container.get("command") or []
    end = words.index("--")
    changed = [*words[:2], *(word for option in options for word in option), *words[end:]]
    # Keep the division into `command` and `args`, because a chart or an overlay may set only one of them.
    split = min(len(command), 2) if len(command) <= end else len(command) + len(changed) - len(words)
    fields = {"command": changed[:split], "args": changed[split:]}
    return {field: value for field, value in fields.items() if value != (container.get(field) or [])}


def stop_signal_name(text: str) -> str | None:
    """Return the name, such as `SIGQUIT`, of a signal such as `quit` or `3`.

    Returns `None` if `raftq run --stop-signal` would reject the signal.
    """
    given = trim(text).upper().removeprefix("SIG")
    return next((f"SIG{name}" for name, number in _STOP_SIGNALS.items() if given in (name, str(number))), None)
