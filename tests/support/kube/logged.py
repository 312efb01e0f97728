"""Select log messages by logger and level, so that a test need not know their wording."""

import logging
from importlib.util import find_spec


def logged(caplog, module, level=logging.WARNING):
    """Return the messages that `raftq_k8s.<module>` has logged at exactly this level."""
    assert find_spec(f"raftq_k8s.{module}"), "a module that has been moved logs nothing under its old name"
    return [each.message for each in caplog.records if (each.name, each.levelno) == (f"raftq_k8s.{module}", level)]
