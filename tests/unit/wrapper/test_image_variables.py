"""Tests that the variables which the `/raftq` launcher hides reach COMMAND, but no interpreter of `raftq run`."""

import json
import os
import sys

import pytest

from raftq_k8s.wrapper.image_variables import VARIABLE, openssl_variables, take_hidden, variables_for_command


@pytest.fixture
def environment(monkeypatch):
    """Provide a way to set hidden variables, as the launcher does."""

    def create(**variables):
        for name, value in variables.items():
            hidden = bytes([ord(name[0]) | 0x80]) + name[1:].encode()
            monkeypatch.setenv(os.fsdecode(hidden), value)

    return create


@pytest.mark.parametrize(
    "name", ["LD_PRELOAD", "LD_LIBRARY_PATH", "LD_AUDIT", "LD_BIND_NOW", "MALLOC_ARENA_MAX", "GLIBC_TUNABLES"]
)
def test_disturbing_variable_is_kept_from_this_process(environment, monkeypatch, name):
    monkeypatch.delenv(name, raising=False)
    environment(**{name: "/usr/lib/ö.so"})
    assert take_hidden() == {name: "/usr/lib/ö.so"}
    assert "/usr/lib/ö.so" not in os.environ.values()


@pytest.mark.parametrize("name", ["LDAP_PASSWORD", "LD_SDK_KEY", "MALL", "GLIB_LOCALE"])
def test_other_variable_is_given_back(environment, monkeypatch, name):
    """The variable may be a secret, and the variables that `take_hidden` returns appear on a command line."""
    monkeypatch.setenv(name, "")
    environment(**{name: "secret"})
    assert take_hidden() == {}
    assert [known for known, value in os.environ.items() if value == "secret"] == [name]


def test_variable_that_is_not_hidden_stays(monkeypatch):
    monkeypatch.setenv("LD_LIBRARY_PATH", "/nowhere")  # an interpreter of the image may need it
    monkeypatch.setenv("ÜBER", "1")
    assert take_hidden() == {}
    assert (os.environ["LD_LIBRARY_PATH"], os.environ["ÜBER"]) == ("/nowhere", "1")


def test_only_the_bundled_openssl_ignores_the_configuration_of_the_system(monkeypatch):
    assert openssl_variables() == {}
    monkeypatch.setattr(sys, "executable", "/raftq/bin/python3")
    assert openssl_variables() == {"OPENSSL_CONF": os.devnull}


def test_controller_is_told_the_variables_for_command(monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    assert variables_for_command() == {}
    monkeypatch.setenv(VARIABLE, json.dumps({"LD_PRELOAD": "/a.so"}))
    assert variables_for_command() == {"LD_PRELOAD": "/a.so"}
