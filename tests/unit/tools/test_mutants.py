import json
import signal
import subprocess
import sys

import pytest

from tests.support import processes
from tests.support.paths import REPOSITORY
from tools.mutants import switch
from tools.mutants.faults import add_switches

RULES = """
def may_vote(term, own_term, has_voted):
    return term >= own_term and not has_voted


def drain(queue):
    while queue:
        queue.pop()
"""
TESTS = """
import os
from pathlib import Path

from raftq_k8s.rules import drain, may_vote

earlier = []


def test_that_no_fault_affects():
    earlier.append(1)


def test_that_needs_the_earlier_test():
    may_vote(1, 2, False)
    assert earlier


def test_vote():
    assert may_vote(2, 2, False)
    assert not may_vote(2, 2, True)


def test_that_always_fails():
    assert may_vote(1, 2, False) is None


def test_drain():
    assert "KUBECONFIG" not in os.environ and not (Path.home() / "src").exists()
    drain([1])
"""
TERM_TEST = """
from raftq_k8s.rules import may_vote


def test_old_term():
    assert not may_vote(1, 2, False)
"""
OLD_TERM = "src/raftq_k8s/rules.py:3:12: ignore operand: term >= own_term"


def variants(body, monkeypatch, **values):
    """Return a function's result without a fault, and with each of its faults."""
    source, faults = add_switches("f.py", f"def f({', '.join(values)}):\n    {body}", 0)
    defined = {}
    exec(source, defined)
    results = []
    for number in (-1, *(fault.number for fault in faults)):
        monkeypatch.setattr(switch, "_planted", number)
        results.append(defined["f"](**json.loads(json.dumps(values))))
    return results


@pytest.mark.parametrize(
    ("body", "values", "expected"),
    [
        ("return 'yes' if a else 'no'", {"a": True}, ["yes", "no"]),
        ("return a and b", {"a": False, "b": True}, [False, True, False]),
        ("return a or b", {"a": "given", "b": "default"}, ["given", "default", "given"]),
        ("return a or ()", {"a": [1]}, [[1], ()]),
        ("return 1 <= a < 2", {"a": 2}, [False, False, True]),
        ("return a == 1", {"a": 2}, [False, True]),
        ("return min(a, 1)", {"a": 2}, [1, 2]),
        ("a.append(1); a[0] = 2; return a", {"a": [0]}, [[2, 1], [2], [0, 1]]),
    ],
)
def test_each_fault_changes_one_place(body, values, expected, monkeypatch):
    assert variants(body, monkeypatch, **values) == expected


@pytest.mark.parametrize(
    ("call", "has_faults"),
    [
        ("a.close()", True),
        ("a.unlink()", False),
        ("shutil.rmtree(a)", False),
        ("loop.run_in_executor(None, os.remove, a)", False),
        ("os.kill(a, 9)", False),
        ("a.terminate()", False),
        ("pass\ndef g(a):\n    signal.pidfd_send_signal(f(a), 9)", False),
    ],
)
def test_code_that_deletes_files_or_sends_signals_gets_no_fault(call, has_faults):
    _, faults = add_switches("f.py", f"def f(a, b):\n    if a > b:\n        {call}", 0)
    assert bool(faults) == has_faults


@pytest.fixture
def project(tmp_path, monkeypatch):
    files = {
        "src/raftq_k8s/__init__.py": "",
        "src/raftq_k8s/rules.py": RULES,
        "tests/conftest.py": "def pytest_addoption(parser):\n    parser.addoption('--suite')",
        "tests/unit/test_rules.py": TESTS,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    return tmp_path


def mutants(*arguments):
    return [sys.executable, "-m", "tools.mutants", "--jobs=1", *arguments]


@pytest.mark.long
def test_run_repeats_only_the_faults_that_are_untried_or_whose_tests_have_changed(project):
    with processes.Popen(mutants("rules.py"), stdout=subprocess.PIPE, text=True) as interrupted:
        next(line for line in interrupted.stdout if line.startswith("3 of 4"))  # the last fault is an endless loop
        interrupted.send_signal(signal.SIGTERM)
        interrupted.communicate()
    assert interrupted.returncode == 1

    continued = processes.run(mutants("src/raftq_k8s"), capture_output=True, text=True, check=True).stdout
    assert continued.startswith("1 of 4 ")
    assert continued.splitlines()[-2:] == [OLD_TERM, "1 of 4 faults survived"]

    (project / "tests/unit/test_terms.py").write_text(TERM_TEST)
    repeated = processes.run(mutants("r*.py"), capture_output=True, text=True, check=True).stdout
    assert repeated.startswith("1 of 4 ")
    assert repeated.splitlines()[-1] == "0 of 4 faults survived"

    (project / "tests/unit/test_terms.py").write_text(TERM_TEST.replace("assert not", ""))
    weakened = processes.run(mutants("rules.py"), capture_output=True, text=True, check=True).stdout
    assert weakened.splitlines()[-2:] == [OLD_TERM, "1 of 4 faults survived"]
    assert (project / "src/raftq_k8s/rules.py").read_text() == RULES


@pytest.mark.long
@pytest.mark.parametrize("name", ["missing.py", "../../tests/conftest.py"])
def test_name_that_is_not_a_module_of_the_package_is_refused(project, name):
    done = processes.run(mutants(name), capture_output=True, text=True)
    assert done.returncode == 1
    assert name in done.stderr
