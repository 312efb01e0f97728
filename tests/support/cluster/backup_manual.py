"""Runs the commands of the manual's pages on backups as their reader would, but in a test's namespace."""

import json
import re
import shlex
import sys
from pathlib import Path

import yaml

from raftq_k8s.release import VERSION
from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, Object, run
from tests.support.cluster.raftq_release import Release
from tests.support.documented_commands import APPLY, blocks, command_blocks
from tests.support.paths import REPOSITORY

_PAGES = ("docs/backup.md", "docs/recovery.md")
_IMAGE = f"localhost/raftq:{VERSION}"
_CLAIM = "raftq-backups"


def commands_with(words: str) -> str:
    """Return the pages' only block of commands that contains these words."""
    [commands] = {each.commands for each in command_blocks() if each.page in _PAGES and words in each.commands}
    return commands


def file_with(words: str) -> str:
    """Return the pages' only block of YAML or of variables that contains these words."""
    files = (each for each in blocks() if each.page in _PAGES and each.language in ("yaml", "ini"))
    [text] = [each.text for each in files if words in each.text]
    return text


class Manual:
    def __init__(self, namespace: str, image: Image, folder: Path) -> None:
        self.folder = folder
        self._namespace = namespace
        self._image = image
        pod = file_with("kind: Pod")
        assert _IMAGE in pod
        assert _CLAIM in pod
        self._pod = pod.replace(_IMAGE, image.name)
        for name in ("deploy", "examples"):
            (folder / name).symlink_to(REPOSITORY / name)

    def run(self, commands: str, claim: str = _CLAIM) -> str:
        """Run commands, with a temporary pod that mounts `claim`, and return their output. Raises `CommandFailed`."""
        (self.folder / "restore.yaml").write_text(self._pod.replace(_CLAIM, claim))
        script = (
            f'raftq() {{ {shlex.quote(sys.executable)} -m raftq_k8s.cli.main "$@"; }}',
            f"cd {shlex.quote(str(self.folder))}",
            commands.replace("--namespace raftq", f"--namespace {self._namespace}"),
        )
        return run("bash", "-ec", "\n".join(script), timeout_s=timeouts.LONG_CLUSTER_TEST_S)

    def restore_volume(self, member: str, *options: str) -> None:
        """Overwrite the volume of a stopped member with `backup.raftq`, by running `raftq snapshot restore` on it."""
        restore = shlex.join(["raftq", "snapshot", "restore", "-", "--data=/data", f"--name={member}", *options])
        inside = shlex.quote(f"rm -rf /data/* && {restore}")
        overwrite = f"kubectl --namespace raftq exec --stdin restore -- sh -c {inside} < backup.raftq"
        self.run(re.sub(".* cp restore:.*", overwrite, commands_with("cp restore:")), f"data-{member}")

    def run_job(self, name: str) -> None:
        """Start a job of the CronJob, and wait until it has succeeded."""
        self.run(commands_with("create job").partition(APPLY)[2].replace("first-backup", name))

    def diagnose_backups(self) -> Object:
        """Return the finding of `raftq doctor` about the backups."""
        findings = json.loads(self.run("raftq --namespace raftq doctor --json || true"))["findings"]
        [finding] = [each for each in findings if each["check"] == "backup"]
        return dict(finding)

    def prepare_volume(self, release: Release) -> tuple[str, ...]:
        """Create the PVC unless it exists, and return Helm's options for the page's values for a volume."""
        claim, _ = yaml.safe_load_all((REPOSITORY / "deploy/backup/cronjob.yaml").read_text())
        release.kubectl("apply", "--filename=-", feed=json.dumps(claim))
        (self.folder / "backup.yaml").write_text(file_with("keep: 7"))
        return ("--values", str(self.folder / "backup.yaml"))

    def schedule_on_volume(self, release: Release, *options: str) -> None:
        """Upgrade the Helm release with the values of `prepare_volume`."""
        release.upgrade(self._image, *self.prepare_volume(release), *options)

    def copy_from_volume(self) -> list[Path]:
        """Copy the PVC's files to this machine, and return them."""
        self.run(commands_with("cp restore:"))
        return sorted((self.folder / "backups").glob("*.raftq"))

    def back_up_to_volume(self, release: Release, *options: str) -> Path:
        """Schedule backups, run the job once, and return a copy of its file under the name that the page restores."""
        self.schedule_on_volume(release, *options)
        self.run_job("first-backup")
        [saved] = self.copy_from_volume()
        return saved.rename(self.folder / "backup.raftq")
