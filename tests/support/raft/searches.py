"""Give a Hypothesis test a short variant for `make test` and a long one for `make soak`."""

import pytest
from hypothesis import settings


def short_and_long(short: float, long: float) -> pytest.MarkDecorator:
    """Parametrize the argument `effort`, which multiplies the number of examples in the Hypothesis profile."""
    variants = [pytest.param(short, id="short"), pytest.param(long, id="long", marks=pytest.mark.long)]
    return pytest.mark.parametrize("effort", variants)


def with_effort(effort: float, steps: int = 50) -> settings:
    """Return the settings of the profile with `effort` times its examples. `steps` applies to state machines."""
    return settings(max_examples=round(effort * settings().max_examples), stateful_step_count=steps)
