"""Settings of earlier releases, as options, variables and keys of the settings file."""

import pytest

from raftq_k8s.config import loader
from raftq_k8s.config.loader import load_config
from raftq_k8s.config.resolve import resolve
from raftq_k8s.config.settings import AgentConfig, ConfigError, describe_settings

EARLIER = {
    "application_signal": ("put", "application_status_source", "put"),
    "birth_replicas": ("5", "initial_cluster_size", 5),
    "maximum_election_ms": ("1500", "maximum_election_timeout_ms", 1500.0),
    "minimum_election_ms": ("1000", "minimum_election_timeout_ms", 1000.0),
    "birth": ("witness", "kubernetes", "on"),
}
"""Value, today's setting and what it is then."""


@pytest.fixture(autouse=True)
def outside_of_a_pod(monkeypatch, tmp_path):
    monkeypatch.setattr(loader, "_NAMESPACE_FILE", tmp_path / "none")


@pytest.fixture(params=["option", "variable", "key"])
def load(request, tmp_path):
    """Loads settings from one of the three places."""

    def load_from(**settings: str) -> AgentConfig:
        if request.param == "option":
            options = [word for key, value in settings.items() for word in ("--" + key.replace("_", "-"), value)]
            return load_config(options, {})
        if request.param == "variable":
            return load_config([], {"RAFTQ_" + key.upper(): value for key, value in settings.items()})
        file = tmp_path / "settings.toml"
        file.write_text("".join(f'{key} = "{value}"\n' for key, value in settings.items()))
        return load_config(["--config", str(file)], {})

    return load_from


@pytest.mark.parametrize("earlier", EARLIER)
def test_earlier_name_sets_the_current_setting_and_warns(load, earlier):
    value, key, expected = EARLIER[earlier]
    config = load(**{earlier: value})
    assert getattr(config, key) == expected
    (warning,) = config.warnings
    assert earlier in warning
    assert key in warning


def test_both_names_must_have_equal_values(load, snapshot):
    assert load(birth_replicas="5", initial_cluster_size="5").initial_cluster_size == 5
    with pytest.raises(ConfigError, match="birth_replicas") as refusal:
        load(birth_replicas="5", initial_cluster_size="3")
    snapshot(str(refusal.value))


def test_later_source_overrides_an_earlier_name():
    environment = {"RAFTQ_BIRTH_REPLICAS": "5"}
    assert load_config(["--initial-cluster-size", "3"], environment).initial_cluster_size == 3
    assert load_config(["--birth-replicas", "3"], {"RAFTQ_INITIAL_CLUSTER_SIZE": "5"}).initial_cluster_size == 3


def test_birth_of_the_lowest_member_changes_nothing(load):
    assert load(birth="lowest", kubernetes="off").kubernetes == "off"
    assert load(birth="lowest").kubernetes == "auto"


def test_birth_by_the_witness_needs_kubernetes(load, snapshot):
    assert load(birth="witness", kubernetes="auto").kubernetes == "on"
    with pytest.raises(ConfigError, match="witness") as refusal:
        load(birth="witness", kubernetes="off")
    snapshot(str(refusal.value))


def test_invalid_value_names_the_setting_as_it_was_given(load):
    with pytest.raises(ConfigError, match=r"(?i)birth") as refusal:
        load(birth="both")
    assert all(value in str(refusal.value) for value in ("both", "lowest", "witness"))


def test_agent_logs_the_warning(load):
    config = load(birth_replicas="3", name="raftq-0", service="raftq", namespace="there")
    [warning] = resolve(config).warnings
    assert "birth_replicas" in warning
    assert "initial_cluster_size" in warning
    assert "warnings" not in describe_settings(config)


def test_help_and_suggestions_show_current_names_only(capsys):
    with pytest.raises(SystemExit):
        load_config(["--help"], {})
    assert "birth" not in capsys.readouterr().out
    with pytest.raises(ConfigError, match="RAFTQ_MINIMUM_ELECTION_TIMEOUT_MS"):
        load_config([], {"RAFTQ_MINIMUM_ELECTION_M": "1"})
