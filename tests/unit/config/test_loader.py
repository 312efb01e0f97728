"""Flags, variables and the file: who wins, and that no misspelling passes."""

import errno
import os
import tomllib

import pytest

from raftq_k8s.config.loader import all_settings, load_config
from raftq_k8s.config.settings import AgentConfig, ConfigError
from raftq_k8s.features.application.hooks import RoleNotice, environment
from raftq_k8s.util import service_account


@pytest.fixture(autouse=True)
def no_service_account(monkeypatch, tmp_path):
    monkeypatch.setattr(service_account, "SERVICE_ACCOUNT", tmp_path / "none")


@pytest.fixture
def config(tmp_path):
    def write(text):
        path = tmp_path / "raftq.toml"
        path.write_text(text)
        return str(path)

    return write


def test_defaults():
    assert load_config([], {}) == AgentConfig()


def test_setting_without_an_upper_bound_is_described_by_its_lower_bound():
    assert all_settings()["max_voters"].expects == "a whole number of at least 1"


def test_option_overrides_variable_and_variable_overrides_file(config):
    path = config('raft_port = 1\nhttp_port = 2\nprofile = "steady"')
    settings = load_config(["--config", path, "--raft-port", "5"], {"RAFTQ_RAFT_PORT": "4", "RAFTQ_HTTP_PORT": "3"})
    assert (settings.raft_port, settings.http_port, settings.profile) == (5, 3, "steady")


def test_settings_file_from_the_environment(config):
    assert load_config([], {"RAFTQ_CONFIG": config("raft_port = 7")}).raft_port == 7


def test_each_setting_has_option_variable_and_key(config):
    for key, setting in all_settings().items():
        value = setting.choices[-1] if setting.choices else "2048" if setting.metavar == "NUMBER" else "text"
        expected = getattr(load_config([setting.flag, value], {}), key)
        assert str(expected).removesuffix(".0") == value
        assert getattr(load_config([], {setting.variable: value}), key) == expected
        literal = value if setting.metavar == "NUMBER" else f'"{value}"'
        assert getattr(load_config(["--config", config(f"{key} = {literal}")], {}), key) == expected


def test_name_defaults_to_that_of_the_pod():
    pod = {"POD_NAME": "raftq-2", "POD_NAMESPACE": "there"}
    assert (load_config([], pod).name, load_config([], pod).namespace) == ("raftq-2", "there")
    assert load_config([], {**pod, "RAFTQ_NAME": "raftq-1"}).name == "raftq-1"


def test_namespace_of_the_service_account(monkeypatch, tmp_path):
    (tmp_path / "namespace").write_text("here\n")
    monkeypatch.setattr(service_account, "SERVICE_ACCOUNT", tmp_path)
    assert load_config([], {}).namespace == "here"


def test_variable_of_client_commands_is_ignored():
    assert load_config([], {"RAFTQ_SERVER": "http://raftq:7480"}) == load_config([], {})
    assert load_config([], {"RAFTQ_CA_FILE": "/etc/raftq/http-tls/ca.crt"}) == load_config([], {})


def test_service_link_variables_are_ignored():
    settings = load_config(
        [],
        {
            "RAFTQ_SERVICE_HOST": "10.0.0.1",
            "RAFTQ_SERVICE_PORT": "7480",
            "RAFTQ_SERVICE_PORT_HTTP": "7480",
            "RAFTQ_PORT": "tcp://10.0.0.1:7480",
            "RAFTQ_PORT_7480_TCP": "tcp://10.0.0.1:7480",
            "RAFTQ_PORT_7480_TCP_ADDR": "10.0.0.1",
            "RAFTQ_PORT_7480_TCP_PORT": "7480",
            "RAFTQ_PORT_7480_TCP_PROTO": "tcp",
            "RAFTQ_LEADER_SERVICE_HOST": "10.0.0.2",
            "RAFTQ_LEADER_PORT_7480_TCP_ADDR": "10.0.0.2",
            "RAFTQ_HTTP_PORT": "tcp://10.0.0.3:80",  # a Service called raftq-http
        },
    )
    assert settings == AgentConfig()


@pytest.mark.parametrize(
    ("arguments", "environment", "named"),
    [
        (["--prot", "1"], {}, "--prot"),
        (["--raft-prot", "1"], {}, "--raft-port"),
        (["--name", "a", "--raft-prot=1"], {}, "--raft-port"),
        (["--electoin", "jobs", "--application-watchdog", "5"], {}, "--election"),
        (["--raft", "1"], {}, "--raft"),
        (["stray"], {}, "stray"),
        (["--", "stray"], {}, "stray"),
        (["--raft-port", "x"], {}, "--raft-port"),
        (["--raft-port", "0"], {}, "--raft-port"),
        (["--profile", "quick"], {}, "--profile"),
        (["--heartbeat-ms", "0"], {}, "--heartbeat-ms"),
        (["--heartbeat-ms", "1e-9"], {}, "--heartbeat-ms"),
        (["--minimum-election-timeout-ms", "1e300"], {}, "--minimum-election-timeout-ms"),
        (["--maximum-election-timeout-ms", "inf"], {}, "--maximum-election-timeout-ms"),
        (["--maximum-election-timeout-ms", "3700000"], {}, "--maximum-election-timeout-ms"),
        (["--initial-cluster-size", "2.5"], {}, "--initial-cluster-size"),
        ([], {"RAFTQ_PROFIL": "fast"}, "RAFTQ_PROFILE"),
        ([], {"RAFTQ_LOG_LEVEL": "loud"}, "RAFTQ_LOG_LEVEL"),
        ([], {"RAFTQ_LEADER_PORT": "7480"}, "RAFTQ_LEADER_PORT"),
        ([], {"RAFTQ_HTTP_PORT": "http"}, "RAFTQ_HTTP_PORT"),
    ],
)
def test_unknown_setting_is_rejected_with_one_line(arguments, environment, named, snapshot):
    with pytest.raises(ConfigError) as refusal:
        load_config(arguments, environment)
    assert named in str(refusal.value)
    assert "\n" not in str(refusal.value)
    snapshot(str(refusal.value), {"-- stray": "stray"})  # only some versions of argparse keep the separator


def test_option_without_a_value_is_rejected_with_one_line():
    with pytest.raises(ConfigError, match="--raft-port") as refusal:
        load_config(["--raft-port"], {})
    assert "\n" not in str(refusal.value)


def test_missing_file_is_rejected_with_one_line():
    with pytest.raises(ConfigError, match=r"/nowhere/raftq\.toml") as refusal:
        load_config(["--config", "/nowhere/raftq.toml"], {})
    assert os.strerror(errno.ENOENT) in str(refusal.value)
    assert "\n" not in str(refusal.value)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("raft_prot = 1", "raft_port"),
        ("raft_port = 1.5", "raft_port"),
        ("raft_port = true", "raft_port"),
        ("heartbeat_ms = nan", "heartbeat_ms"),
        ("name = 3", "name"),
        ("[raft]\nport = 1", "raft"),
    ],
)
def test_invalid_file_is_rejected_with_one_line(config, text, named, snapshot):
    path = config(text)
    with pytest.raises(ConfigError) as refusal:
        load_config(["--config", path], {})
    assert named in str(refusal.value).replace(path, "")
    assert "\n" not in str(refusal.value)
    snapshot(str(refusal.value), {path: "FILE"})


def test_syntax_error_in_the_file_is_rejected_with_one_line(config):
    with pytest.raises(ConfigError) as refusal:
        load_config(["--config", config("raft_port = ")], {})
    assert isinstance(refusal.value.__cause__, tomllib.TOMLDecodeError)
    assert str(refusal.value.__cause__) in str(refusal.value)
    assert "\n" not in str(refusal.value)


def test_help_fits_the_terminal(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit):
        load_config(["--help"], {})
    assert max(map(len, capsys.readouterr().out.splitlines())) < 80


def test_help_describes_each_setting(capsys):
    with pytest.raises(SystemExit) as end:
        load_config(["--help"], {})
    assert end.value.code == 0
    help_text = capsys.readouterr().out
    assert all(setting.flag in help_text for setting in all_settings().values())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_settings_file_saved_on_windows(tmp_path, encoding):
    path = tmp_path / "raftq.toml"
    path.write_bytes('# Größe\r\nprofile = "steady"\r\n'.encode(encoding))
    assert load_config(["--config", str(path)], {}).profile == "steady"


def test_empty_variable_is_not_set(config):
    environment = {"RAFTQ_PROFILE": "", "RAFTQ_HEARTBEAT_MS": " ", "RAFTQ_DATA": "", "RAFTQ_HTTP_HOST": "\n"}
    environment["RAFTQ_CONFIG"] = config('http_host = "127.0.0.1"')
    assert load_config([], environment) == AgentConfig(http_host="127.0.0.1")


@pytest.mark.parametrize("typed", ["steady\r\n", " Steady ", "STEADY", "\ufeffsteady"])
def test_blanks_and_letter_case_of_a_choice_have_no_meaning(config, typed):
    assert load_config([], {"RAFTQ_PROFILE": typed}).profile == "steady"
    assert load_config(["--profile", typed], {}).profile == "steady"
    literal = typed.replace("\r\n", "\\r\\n")
    assert load_config(["--config", config(f'profile = "{literal}"')], {}).profile == "steady"


def test_variables_that_hooks_get_are_no_settings():
    notice = RoleNotice(role="leader", term=3, member="raftq-0", leader="raftq-0", leader_address="10.0.0.1")
    assert load_config([], environment(notice)) == AgentConfig()


@pytest.mark.parametrize(("text", "value"), [("0", 0), (" 2.5\r\n", 2.5), (" Unlimited ", "unlimited")])
def test_time_limit_is_a_number_or_unlimited(text, value):
    assert load_config([], {"RAFTQ_LABEL_HOLD_S": text}).label_hold_s == value


@pytest.mark.parametrize("text", ["-1", "15s", "nan", "inf", "forever"])
def test_invalid_time_limit_is_rejected_with_both_forms(text):
    with pytest.raises(ConfigError, match=r"RAFTQ_LABEL_HOLD_S.*number.*unlimited"):
        load_config([], {"RAFTQ_LABEL_HOLD_S": text})


NESTINGS = {
    "arrays": lambda depth: "data = " + "[" * depth + "]" * depth,
    "inline tables": lambda depth: "data = " + "{a = " * depth + "1" + "}" * depth,
    "dotted keys": lambda depth: "data" + ".a" * depth + " = 1",
    "headers": lambda depth: "[data" + ".a" * (depth - 1) + "]",
}


@pytest.mark.parametrize("kind", NESTINGS)
@pytest.mark.parametrize("depth", [1, 100, 1000])
def test_arrays_and_tables_are_refused_in_one_short_line(config, kind, depth):
    path = config(NESTINGS[kind](depth))
    with pytest.raises(ConfigError, match="a single string or number") as refusal:
        load_config(["--config", path], {})
    assert len(str(refusal.value)) < len(path) + 120
