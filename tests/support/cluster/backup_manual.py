"""Runs the commands of docs/optional/backup.md as its reader would, but in a test's namespace."""

import shlex
import sys
from pathlib import Path

from raftq_k8s.release import VERSION
from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, run
from tests.support.documented_commands import blocks, command_blocks
from tests.support.paths import REPOSITORY

_PAGE = "docs/optional/backup.md"
_IMAGE = f"localhost/raftq:{VERSION}"


def commands_with(words: str) -> str:
    """Return the page's only block of commands that contains these words."""
    [commands] = {each.commands for each in command_blocks() if each.page == _PAGE and words in each.commands}
    return commands


class Manual:
    def __init__(self, namespace: str, image: Image, folder: Path) -> None:
        self._namespace = namespace
        self._folder = folder
        [pod] = [each.text for each in blocks() if each.page == _PAGE and each.language == "yaml"]
        assert _IMAGE in pod
        self._pod = pod.replace(_IMAGE, image.name)
        for name in ("deploy", "examples"):
            (folder / name).symlink_to(REPOSITORY / name)

    def run(self, commands: str, claim: str = "data-raftq-0") -> str:
        """Run commands, with a temporary pod that mounts `claim`, and return their output. Raises `CommandFailed`."""
        (self._folder / "restore.yaml").write_text(self._pod.replace("data-raftq-0", claim))
        script = (
            f'raftq() {{ {shlex.quote(sys.executable)} -m raftq_k8s.cli.main "$@"; }}',
            f"cd {shlex.quote(str(self._folder))}",
            commands.replace("--namespace raftq", f"--namespace {self._namespace}"),
        )
        return run("bash", "-ec", "\n".join(script), timeout_s=timeouts.LONG_CLUSTER_TEST_S)

    def back_up_with_cronjob(self) -> Path:
        """Install the CronJob, run it once, and copy its file to this machine. Return that file."""
        self.run(commands_with("create job"))
        self.run(commands_with("cp restore:"), claim="raftq-backups")
        [saved] = (self._folder / "backups").glob("*.raftq")
        return saved.rename(self._folder / "backup.raftq")
