"""Measures the memory and disk space that the wrapper needs in a singleton's pod."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

_PROGRAM = b"python3"
"""The first word of the command of the benchmarks' singleton. All other processes in its pod belong to the wrapper."""


class Footprint(NamedTuple):
    """Sizes in megabytes of 1,000,000 bytes."""

    pss_mb: float
    """Resident memory of all of the wrapper's processes, with shared pages divided among those that share them."""
    anonymous_mb: float
    """The part of `pss_mb` that is not backed by files, and that the kernel therefore cannot reclaim."""
    folder_mb: float


def measure_footprint(processes: Sequence[Path]) -> Footprint:
    """Measure the wrapper in a pod, given the folders in /proc of the pod's processes."""
    own = [each for each in processes if (each / "cmdline").read_bytes().partition(b"\0")[0] != _PROGRAM]
    assert own, "the pod has no process of the wrapper"
    rows = [line.split() for each in own for line in (each / "smaps_rollup").read_text().splitlines()]
    pss, anonymous = (sum(1024 * int(row[1]) for row in rows if row[0] == name) for name in ("Pss:", "Pss_Anon:"))
    folder = sum(each.lstat().st_size for each in (own[0] / "root" / "raftq").rglob("*"))
    assert folder, "the pod has no folder /raftq"
    return Footprint(pss / 1e6, anonymous / 1e6, folder / 1e6)
