"""Search for events that break a model of the controllers."""

import inspect
import textwrap

import hypothesis
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test


def search(model, **limits):
    """Without `max_examples`, the number of the profile: `make soak` has a larger one."""
    checks = list(HealthCheck)
    run_state_machine_as_test(model, settings=settings(stateful_step_count=30, suppress_health_check=checks, **limits))


def plant_bug(monkeypatch, owner, name, correct, wrong):
    """Replace the text `correct` in the source of the function `name` of a module or class."""
    function = getattr(owner, name)
    source, defined = textwrap.dedent(inspect.getsource(function)), {}
    assert source.count(correct) == 1, f"{name} no longer contains {correct!r} once"
    exec(source.replace(correct, wrong), function.__globals__, defined)
    monkeypatch.setattr(owner, name, defined[name])


def search_for_deliberate_bug(model, seed=None):
    """Raise the error that the bug causes, without looking for the shortest way there.

    Pass a `seed` that is known to expose a rare bug early. It only saves time: after a change to the model or to
    Hypothesis, it is as good as any other seed.
    """
    factory = model if seed is None else hypothesis.seed(seed)(lambda: model())  # `seed` modifies its argument
    search(factory, max_examples=30_000, derandomize=True, database=None, phases=[Phase.generate])
