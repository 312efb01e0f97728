"""Reads the agent's settings.

Command-line options override environment variables, which override the TOML file and the defaults.

The setting `raft_port` is the TOML key `raft_port`, the variable `RAFTQ_RAFT_PORT` and the option `--raft-port`. An
unknown name is an error in all three, because a misspelt setting would otherwise be ignored silently.

Kubernetes injects variables for each Service of the namespace into every container. For a Helm release named `raftq`,
they have the same prefix as the settings (`RAFTQ_LEADER_SERVICE_HOST`, `RAFTQ_PORT_7480_TCP`,
`RAFTQ_HTTP_PORT=tcp://…`). They are recognised by their form and ignored.

An empty variable counts as unset, which is the intent of `RAFTQ_PROFILE=${PROFILE:-}` in Docker Compose. Whitespace
around a value and the letter case of a choice are ignored, and files may come from any editor (see `text_input.py`).
"""

import argparse
import re
import shutil
import tomllib
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Literal, NoReturn, get_args, get_origin

import msgspec

from raftq_k8s.config.settings import SECTIONS, AgentConfig, ConfigError
from raftq_k8s.util.run_options import RUN_OPTIONS
from raftq_k8s.util.service_account import read_namespace
from raftq_k8s.util.text_input import read_text, suggest, trim

PREFIX = "RAFTQ_"
CONFIG = "RAFTQ_CONFIG"
_HELP_WIDTH = 100
_USE_SINGLE_VALUES = "give each setting a single string or number"
_OTHER_VARIABLES = frozenset(
    {
        CONFIG,
        "RAFTQ_SERVER",  # this variable and the next three are for CLI commands that call an agent
        "RAFTQ_BACKUP_WAIT",
        "RAFTQ_CA_FILE",
        "RAFTQ_TOKEN",
        "RAFTQ_ROLE",  # raftq sets this variable and the following ones for hooks and for the program of `raftq run`
        "RAFTQ_TERM",
        "RAFTQ_MEMBER",
        "RAFTQ_LEADER",
        "RAFTQ_LEADER_ADDRESS",
    }
)
"""Environment variables with the prefix `RAFTQ_` that the agent ignores when it looks for settings."""
_SERVICE_LINK = re.compile(r"(.+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)")
_SERVICE_LINK_URL = re.compile(r"(tcp|udp|sctp)://.*")


class SettingInfo(msgspec.Struct, frozen=True):
    """One setting, from which its command-line option, environment variable and documentation are derived."""

    key: str
    description: str
    default: Any
    type: Any

    @property
    def flag(self) -> str:
        return "--" + self.key.replace("_", "-")

    @property
    def variable(self) -> str:
        return PREFIX + self.key.upper()

    @property
    def choices(self) -> tuple[str, ...]:
        """The allowed values if the setting is an enumeration, otherwise an empty tuple."""
        return next((get_args(part) for part in _parts(self.type) if get_origin(part) is Literal), ())

    @property
    def takes_number(self) -> bool:
        return bool({int, float} & set(_parts(self.type)))

    @property
    def metavar(self) -> str:
        return "|".join(("NUMBER", *self.choices) if self.takes_number else self.choices) or "TEXT"

    @property
    def expects(self) -> str:
        """A phrase that describes the valid values in an error message, such as "a whole number from 1 to 65535"."""
        if self.takes_number:
            return ", or ".join((self._expected_number, *self.choices))
        return "one of " + ", ".join(self.choices) if self.choices else "a string"

    @property
    def _expected_number(self) -> str:
        number = "a number" if float in _parts(self.type) else "a whole number"
        bounds = next(
            (part for part in _parts(self.type) if isinstance(part, msgspec.Meta) and part.ge is not None), None
        )
        if bounds is None:
            return number
        return f"{number} of at least {bounds.ge}" if bounds.le is None else f"{number} from {bounds.ge} to {bounds.le}"


@cache
def all_settings() -> Mapping[str, SettingInfo]:
    """Return the agent's settings by name, in the order of `SECTIONS`."""
    return {
        field.name: SettingInfo(field.name, get_args(field.type)[-1], field.default, field.type)
        for field in msgspec.structs.fields(AgentConfig)
    }


def load_config(arguments: Sequence[str], environment: Mapping[str, str]) -> AgentConfig:
    """Read the settings from the TOML file, the environment and the command line, and merge them.

    Raise `ConfigError` if a setting is invalid. If `--help` is given, print the help and exit the process.
    """
    options = _parse_options(arguments)
    file = trim(options.pop("config", None) or environment.get(CONFIG, ""))
    values = _from_pod(environment)
    if file:
        values |= _from_file(Path(file))
    values |= _from_environment(environment)
    values |= _converted({all_settings()[key].flag: (key, value) for key, value in options.items()})
    return AgentConfig(**values)


def _parse_options(arguments: Sequence[str]) -> dict[str, Any]:
    """Return the options' values by setting name. Raise `ConfigError` for an unknown or malformed option."""
    parser = build_parser()
    options, unknown = parser.parse_known_args(arguments)
    if unknown:
        flags = [setting.flag for setting in all_settings().values()]
        if "application_watchdog" in options:
            flags += RUN_OPTIONS
        suggestion = "" if unknown[0] == "--" else suggest(unknown[0], flags)
        parser.error(f"unrecognized arguments: {' '.join(unknown)}{suggestion}")
    return vars(options)


def build_parser() -> argparse.ArgumentParser:
    parser = _OneLineParser(
        prog="raftq agent",
        description=(
            "Run one member of a raftq cluster. The members elect a leader, replicate a JSON document and, on "
            "Kubernetes, label the leader's pod."
        ),
        epilog=(
            "Every setting can also be given as an environment variable or as a key in the TOML file. For example, "
            "--raft-port corresponds to RAFTQ_RAFT_PORT and raft_port. Options override environment variables, which "
            "override the file."
        ),
        allow_abbrev=False,
        argument_default=argparse.SUPPRESS,
        formatter_class=lambda prog: argparse.HelpFormatter(prog, max_help_position=32, width=_help_width()),
        usage="raftq agent [--config FILE] [--SETTING VALUE]…",
    )
    parser.add_argument(
        "--config", metavar="FILE", help=f"TOML file from which to read settings (environment variable: {CONFIG})"
    )
    settings = all_settings()
    for title, keys in SECTIONS.items():
        section = parser.add_argument_group(title)
        for setting in map(settings.__getitem__, keys):
            default = "" if setting.default in ("", None) else f" (default: {setting.default})"
            section.add_argument(
                setting.flag, dest=setting.key, metavar=setting.metavar, help=setting.description + default
            )
    return parser


def _help_width() -> int:
    return min(_HELP_WIDTH, shutil.get_terminal_size((_HELP_WIDTH + 1, 0)).columns - 1)


class _OneLineParser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise ConfigError(f'{message} (see "{self.prog} --help")')


def _from_pod(environment: Mapping[str, str]) -> dict[str, Any]:
    values = {}
    if environment.get("POD_NAME"):
        values["name"] = environment["POD_NAME"]
    if namespace := environment.get("POD_NAMESPACE") or read_namespace():
        values["namespace"] = namespace
    return values


def _from_file(path: Path) -> dict[str, Any]:
    try:
        table = tomllib.loads(read_text(path))
    except OSError as error:
        raise ConfigError(f"cannot read the settings file {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"settings file {path} is not valid TOML: {error}") from error
    except RecursionError:
        raise ConfigError(f"settings file {path} has nested arrays or tables; {_USE_SINGLE_VALUES}") from None
    for key, value in table.items():
        if key not in all_settings():
            raise ConfigError(f"settings file {path}: unknown setting {key}{suggest(key, all_settings())}")
        if isinstance(value, dict | list):
            raise ConfigError(f"settings file {path}: {key} is an array or a table; {_USE_SINGLE_VALUES}")
    return _converted({f"settings file {path}: {key}": (key, value) for key, value in table.items()})


def _from_environment(environment: Mapping[str, str]) -> dict[str, Any]:
    settings = {setting.variable: setting for setting in all_settings().values()}
    found: dict[str, tuple[str, Any]] = {}
    for variable, value in ((trim(variable), trim(value)) for variable, value in environment.items()):
        if not variable.startswith(PREFIX) or variable in _OTHER_VARIABLES or _is_service_link(variable, value):
            continue
        if variable not in settings:
            raise ConfigError(f"unknown setting {variable} in the environment{suggest(variable, settings)}")
        if value:
            found[variable] = (settings[variable].key, value)
    return _converted(found)


def _is_service_link(variable: str, value: str) -> bool:
    name = variable.removeprefix(PREFIX)
    if _SERVICE_LINK.fullmatch(name):
        return True
    return (name == "PORT" or name.endswith("_PORT")) and _SERVICE_LINK_URL.fullmatch(value) is not None


def _converted(given: Mapping[str, tuple[str, Any]]) -> dict[str, Any]:
    """Convert each value in `given` to the type of its setting. Return the converted values by setting name.

    `given` maps the origin of each value, such as `--raft-port`, to `(key, value)`. Strings are parsed, and other
    values must already have the correct type. An invalid value raises a `ConfigError` that includes its origin.
    """
    settings = all_settings()
    values = {}
    for origin, (key, value) in given.items():
        if isinstance(value, str):
            value = trim(value)
            value = value.lower() if value.lower() in settings[key].choices else value
        kind = settings[key].type
        if settings[key].takes_number and settings[key].choices and value not in settings[key].choices:
            kind = get_args(get_args(kind)[0])[0]  # msgspec parses no number from a string if a string is allowed too
        try:
            values[key] = msgspec.convert(value, kind, strict=not isinstance(value, str))
        except msgspec.ValidationError as error:
            raise ConfigError(f"{origin}: {value!r} is not {settings[key].expects}") from error
    return values


def _parts(kind: Any) -> tuple[Any, ...]:
    """Flatten a type annotation into a tuple. The tuple holds the annotation and all nested types and metadata."""
    inner = () if get_origin(kind) is Literal else get_args(kind)
    return (kind, *(part for each in inner for part in _parts(each)))
