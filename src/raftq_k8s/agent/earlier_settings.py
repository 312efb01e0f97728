"""Deprecated settings from earlier releases, which still work as options, environment variables and TOML keys.

The agent logs a warning for each one that is used. If one source (the file, the environment or the command line) has a
setting under both names, the values must be equal.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal

from raftq_k8s.agent.config import ConfigError

RENAMED: Final[Mapping[str, str]] = {
    "application_signal": "application_status_source",
    "birth_replicas": "initial_cluster_size",
    "maximum_election_ms": "maximum_election_timeout_ms",
    "minimum_election_ms": "minimum_election_timeout_ms",
}
"""Maps each deprecated setting name to the current one. Both names take the same values."""

BIRTH: Final = "birth"
"""Name of the deprecated setting that chose how a cluster is bootstrapped. The setting `kubernetes` now decides that,
and a new cluster always waits for all of its initial members. With the value `witness` a majority was enough, and that
majority could exclude the member whose volume still had the data.
"""

BirthRule = Literal["lowest", "witness"]


def use_current_names(given: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return the settings of one source under their current names, and a warning for each deprecated name.

    `birth` is left for `replace_birth`. Raise `ConfigError` if the two names of a setting have different values.
    """
    values, warnings = dict(given), []
    for earlier, key in RENAMED.items():
        if earlier not in values:
            continue
        value = values.pop(earlier)
        if values.setdefault(key, value) != value:
            raise ConfigError(
                f"{earlier} is a deprecated name for {key}, and the two have different values ({value} and "
                f"{values[key]}): remove {earlier}"
            )
        warnings.append(f"the setting {earlier} is deprecated: use {key} instead")
    return values, warnings


def replace_birth(values: dict[str, Any]) -> list[str]:
    """Replace `birth` in the merged settings with its current equivalent, and return a warning if it was set.

    `lowest` changes nothing, because it is the current behaviour: outside of Kubernetes the member with the lowest
    ordinal creates the cluster, and in Kubernetes the ConfigMap must allow it. `witness` needs the ConfigMap, so it
    turns `kubernetes` on. Raise `ConfigError` if `kubernetes` is explicitly off in that case.
    """
    match values.pop(BIRTH, None):
        case None:
            return []
        case "witness" if values.get("kubernetes") == "off":
            raise ConfigError(
                "the deprecated setting birth=witness requires the Kubernetes API, but kubernetes is off: remove one "
                "of the two settings"
            )
        case "witness":
            values["kubernetes"] = "on"
            return ["the setting birth is deprecated: replace birth=witness with kubernetes=on"]
        case _:
            return ["the setting birth is deprecated: remove birth=lowest, which has no effect"]
