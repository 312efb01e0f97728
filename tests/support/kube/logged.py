"""Select log messages by logger and level, so that a test need not know their wording."""

import logging


def logged(caplog, module, level=logging.WARNING):
    """Return the messages that `raftq_k8s.<module>` has logged at exactly this level."""
    return [each.message for each in caplog.records if (each.name, each.levelno) == (f"raftq_k8s.{module}", level)]
