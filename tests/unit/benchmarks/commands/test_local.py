"""Tests that `python -m benchmarks` rejects invalid arguments. These tests run no benchmarks."""

import pytest

from benchmarks.__main__ import main


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["deletes"], "unknown benchmark: deletes (choose from core, log,"),
        (["--clients", "1,many"], "--clients: must be numbers from 1 to 1000"),
        (["--clients", "0"], "--clients: must be numbers from 1 to 1000"),
        (["--peers", "zookeeper"], "--peers: unknown peer: zookeeper (choose from etcd, pysyncobj, none)"),
        (["--rounds", "0"], "--rounds, --seconds, --idle-seconds, --entries, --streams and --turns must be at least 1"),
        (["--against", "/nowhere"], "--against: /nowhere is not a raftq checkout with a benchmarks directory"),
        (["idle", "core", "--against", "/nowhere"], "unknown benchmark: core"),
    ],
)
def test_bad_arguments_are_refused_before_any_measurement(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(arguments)
    assert message in capsys.readouterr().err
