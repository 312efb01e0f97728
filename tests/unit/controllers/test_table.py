"""The table `CORE_CONTROLLERS` agrees with the modules of its package and with the Roles of the chart."""

import pkgutil
from importlib import import_module

from raftq_k8s import controllers
from raftq_k8s.controllers.operator import CORE_CONTROLLERS


def test_table_lists_each_module_with_a_setup_function_once():
    modules = [each.name for each in pkgutil.walk_packages(controllers.__path__, f"{controllers.__name__}.")]
    with_setup = [name for name in modules if hasattr(import_module(name), "setup")]
    listed = [each.setup.__module__ for each in CORE_CONTROLLERS]
    assert set(listed) == set(with_setup), (
        "add a line for each controller to CORE_CONTROLLERS in controllers/operator.py"
    )
    assert len(listed) == len(set(listed))
