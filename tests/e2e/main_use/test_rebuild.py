"""The manual's two commands turn the volumes into a backup file, and start a new cluster from that file.

The disasters and interruptions are in `test_restored_volumes.py` and `test_interrupted_rebuild.py`.
"""

from pathlib import Path

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.raftq_release import Release
from tests.support.cluster.restore_commands import SALVAGE, Terminal, assert_rebuilt, rebuild_command


def test_salvage_and_rebuild_keep_every_acknowledged_write(
    release: Release, tmp_path: Path, figures: list[str]
) -> None:
    terminal = Terminal(release, tmp_path)
    [old] = release.clusters()
    with AcknowledgedWrites(release, "salvaged-") as writes:  # the client writes until the agents stop
        [file] = terminal.run(SALVAGE).files
    terminal.run(rebuild_command(file))

    assert_rebuilt(release, writes.acknowledged, old)
    figures.append(terminal.summarize("salvage and rebuild", writes.acknowledged))
