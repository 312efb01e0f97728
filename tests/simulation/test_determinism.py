"""Tests that a seed produces the same steps in every process, with any value of `PYTHONHASHSEED`."""

import os
import sys
from pathlib import Path

from simulator.determinism import SimulationRng
from simulator.faults import swarm_plan, with_applications
from simulator.simulation import simulate
from tests.support import processes

SEED = 5
DURATION = 4000.0
PRINT_DIGEST = (
    "from simulator.simulation import simulate; from simulator.faults import swarm_plan, with_applications; "
    f"result = simulate(with_applications(swarm_plan({SEED}, duration={DURATION}))); "
    "print(result.steps, result.history_digest)"
)


def digest_in_new_process(hash_seed: str) -> str:
    root = str(Path(__file__).parents[2])
    path = os.pathsep.join(filter(None, [root, os.environ.get("PYTHONPATH")]))
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": path}
    done = processes.run(
        [sys.executable, "-c", PRINT_DIGEST], env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout


def test_seed_gives_same_history_in_every_process() -> None:
    here = simulate(with_applications(swarm_plan(SEED, duration=DURATION)))
    assert digest_in_new_process("4711") == f"{here.steps} {here.history_digest}\n"


def test_seeds_give_different_histories() -> None:
    assert len({simulate(swarm_plan(seed, duration=1000.0)).history_digest for seed in range(4)}) == 4


def test_random_streams_of_a_seed_are_independent() -> None:
    one, other = SimulationRng(7, 1), SimulationRng(7, 2)
    first = SimulationRng(7, 1).integer_below(1000)
    other.integer_below(1000)
    assert one.integer_below(1000) == first
    numbers = [[SimulationRng(7, stream).integer_below(1 << 30) for _ in range(3)] for stream in (1, 2)]
    assert numbers[0] != numbers[1]
