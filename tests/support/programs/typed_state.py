"""The types that a user of `State` sees. This program never runs: `make lint` checks it with mypy."""

from dataclasses import dataclass
from typing import Any, assert_type

from raftq_k8s.client import State, StateData


@dataclass
class Job:
    name: str


async def with_a_type(data: StateData) -> None:
    assert_type(await data.get("a", type=Job), Job | None)
    assert_type(await data.get("a", None, type=Job), Job | None)
    assert_type(await data.get("a", Job(""), type=Job), Job)
    assert_type(await data.keys("a", limit=1, type=Job), dict[str, Job])
    assert_type(await data.keys("a", order="-name", after="ab", type=Job), dict[str, Job])


async def with_an_empty_default(data: StateData) -> None:
    totals = await data.get("a", {}, type=dict[int, int])
    assert_type(totals, dict[int, int])
    jobs = await data.get("a", [], type=list[Job])
    assert_type(jobs, list[Job])


async def with_a_union(data: StateData) -> None:
    assert_type(await data.get("a", type=int | str), Any)


async def without_a_type(state: State, data: StateData) -> None:
    assert_type(await data.get("a"), Any)
    assert_type(await data.get("a", 0), Any)
    assert_type(await data.keys(), dict[str, Any])
    assert_type(await state.run(StateData.get, "a"), Any)
