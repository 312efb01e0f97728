"""The package has no import cycle, no oversized module, and no loose module in its root."""

from graphlib import TopologicalSorter

import grimp

from tests.support.paths import REPOSITORY

PACKAGE = REPOSITORY / "src" / "raftq_k8s"


def test_no_import_cycle_exists_even_in_functions_or_for_type_checking():
    graph = grimp.build_graph("raftq_k8s", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert set(TopologicalSorter(imports).static_order()) == graph.modules  # a `CycleError` names the modules


def test_no_module_has_more_than_700_lines():
    assert [file for file in PACKAGE.rglob("*.py") if file.read_bytes().count(b"\n") > 700] == []


def test_package_root_has_only_the_public_names():
    assert {file.stem for file in PACKAGE.glob("*.py")} == {"__init__", "release"}
