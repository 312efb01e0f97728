"""Keeps the `RAFTQ_*` variables of the user's shell away from the code under test.

Such a variable would change a default, and an agent refuses to start with one that it does not know. That includes the
variables that configure the tests, such as RAFTQ_E2E_IMAGE, so read those with `user_variable`.
"""

import os

_HIDDEN = "HIDDEN_"


def hide_user_variables() -> None:
    """Rename all `RAFTQ_*` variables. They stay in the environment, so that pytest's workers inherit them.

    Also hide that the tests themselves run in a pod, where raftq behaves differently.
    """
    os.environ.pop("KUBERNETES_SERVICE_HOST", None)
    for name in [name for name in os.environ if name.startswith("RAFTQ_")]:
        os.environ[_HIDDEN + name] = os.environ.pop(name)


def user_variable(name: str, default: str = "") -> str:
    """Return the value of a variable of the user's shell, even if it is hidden."""
    return os.environ.get(name, os.environ.get(_HIDDEN + name, default))
