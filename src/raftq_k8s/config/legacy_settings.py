"""Support for deprecated settings, which still work as options, environment variables and TOML keys.

The agent logs a warning for each deprecated setting that is used. If one source (the file, the environment or the
command line) uses both the deprecated and the current name of a setting, the two values must be equal.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal

from raftq_k8s.config.settings import ConfigError

RENAMED: Final[Mapping[str, str]] = {
    "application_signal": "application_status_source",
    "birth_replicas": "initial_cluster_size",
    "maximum_election_ms": "maximum_election_timeout_ms",
    "minimum_election_ms": "minimum_election_timeout_ms",
}
"""Maps each deprecated setting name to the current one. Both names take the same values."""

BIRTH: Final = "birth"
"""Name of the deprecated setting `birth`, which chose how a new cluster is bootstrapped.

The setting `kubernetes` replaces it. A new cluster always waits for all of its initial members, even with
`birth=witness`, because a mere majority could exclude the one member whose volume still has data.
"""

BirthRule = Literal["lowest", "witness"]


def use_current_names(given: Mapping[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Return a copy of `given` that uses the current setting names, and a warning for each name that was replaced.

    Raise `ConfigError` if a setting is given under both names with different values. The deprecated setting `birth` is
    left unchanged, because `replace_birth` handles it.
    """
    values = dict(given)
    warnings = []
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
    """Remove the deprecated setting `birth` from `values`. If `birth` was set, return a deprecation warning.

    `birth=lowest` has no effect, because it describes the default behaviour. `birth=witness` needs the bootstrap
    ConfigMap, so it sets `kubernetes` to `on`. Raise `ConfigError` if `birth=witness` is combined with
    `kubernetes=off`.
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
