"""Defines, registers and applies mutations.

A mutation replaces functions or constants with faulty versions, and specifies the fault plans that expose the bug
soonest. It also specifies the invariant that it is meant to violate. The invariants depend on each other, so a
different invariant may detect the mutation first.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from simulator.faults import BASIC_KINDS, FaultPlan, swarm_plan
from simulator.invariants import Invariant

Original = Callable[..., Any] | tuple[Any, str]
"""A function or method, or (module, name) of a constant."""


def _unchanged(plan: FaultPlan) -> FaultPlan:
    return plan


class Mutation(NamedTuple):
    name: str
    target: Invariant
    description: str
    replacements: tuple[tuple[Original, Any], ...]
    faults: tuple[str, ...] = tuple(BASIC_KINDS)
    """Kinds of faults that expose the bug soonest."""
    frequency: float = 1.0
    adjust_plan: Callable[[FaultPlan], FaultPlan] = _unchanged
    seed: int = 0
    """A seed known to expose the bug, at which the search starts.

    After a change to the protocol, the search may find and report a later seed.
    """

    def plan(self, seed: int) -> FaultPlan:
        return self.adjust_plan(swarm_plan(seed, self.faults, frequency=self.frequency))


MUTATIONS: dict[str, Mutation] = {}


def register(mutation: Mutation) -> None:
    assert mutation.name not in MUTATIONS, f"two mutations are called {mutation.name}"
    MUTATIONS[mutation.name] = mutation


def mutation[F: Callable[..., Any]](
    name: str,
    target: Invariant,
    description: str,
    original: Callable[..., Any],
    *,
    faults: tuple[str, ...] = tuple(BASIC_KINDS),
    frequency: float = 1.0,
    adjust_plan: Callable[[FaultPlan], FaultPlan] = _unchanged,
    seed: int = 0,
) -> Callable[[F], F]:
    """Register the decorated function as a faulty replacement of `original`."""

    def decorate(replacement: F) -> F:
        register(Mutation(name, target, description, ((original, replacement),), faults, frequency, adjust_plan, seed))
        return replacement

    return decorate


def places(original: Original) -> list[tuple[Any, str]]:
    """The class, or all modules of the package, that refer to the original, and its name there."""
    if isinstance(original, tuple):
        return [original]
    class_name, _, method = original.__qualname__.rpartition(".")
    if class_name:
        return [(getattr(sys.modules[original.__module__], class_name), method)]
    modules = [
        module
        for name, module in sys.modules.items()
        if name.startswith(("raftq_k8s.", "simulator.")) and not name.startswith("simulator.mutations")
    ]
    return [(module, name) for module in modules for name, value in vars(module).items() if value is original]


@contextmanager
def apply_mutation(mutation: Mutation) -> Iterator[None]:
    replaced = [
        (owner, name, getattr(owner, name), replacement)
        for original, replacement in mutation.replacements
        for owner, name in places(original)
    ]
    for owner, name, _, replacement in replaced:
        setattr(owner, name, replacement)
    try:
        yield
    finally:
        for owner, name, before, _ in replaced:
            setattr(owner, name, before)
