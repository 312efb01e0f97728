"""Runs `raftq salvage` and `raftq rebuild` as an operator does, and checks the cluster that they leave."""

import json
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sized
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, NamedTuple

from raftq_k8s.cli.rebuild.note import ANNOTATION, TEMPORARY_LABEL
from raftq_k8s.controllers.object_names import bootstrap_record
from tests.support import processes, timeouts
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Object
from tests.support.cluster.raftq_release import Release
from tests.support.documented_commands import commands_under
from tests.support.waiting import eventually

SALVAGE, REBUILD_SALVAGED = commands_under("docs/recovery.md", "You have only volumes or archives")
[REBUILD_BACKUP] = commands_under("docs/recovery.md", "You have a backup file")


def rebuild_command(file: Path) -> str:
    """Return the manual's command for a file that `raftq salvage` has saved."""
    return REBUILD_SALVAGED.strip().replace("FILE", file.name)


class Outcome(NamedTuple):
    code: int
    output: str
    messages: str
    """Standard error, which has the prompt, the progress and the errors."""

    @property
    def files(self) -> list[Path]:
        """The files for which `raftq salvage` has printed a command, in their order."""
        return [Path(each) for each in re.findall(r"^ +raftq .*rebuild (\S+)", self.output, re.MULTILINE)]

    @property
    def problems(self) -> str:
        """The errors and warnings among the messages."""
        return "\n".join(each for each in self.messages.splitlines() if each.startswith("raftq: "))


class RunningCommand:
    """A command that the test can follow by its progress lines."""

    def __init__(self, process: processes.Popen, output: IO[str]) -> None:
        assert process.stderr is not None
        self._process = process
        self._output = output
        self._progress: IO[str] = process.stderr
        self._messages = ""

    def wait_for(self, step: str) -> None:
        """Wait for the next line of progress that matches the regular expression `step`."""
        for line in self._progress:
            self._messages += line
            if re.search(step, line):
                return
        raise AssertionError(f"the command ended before the step {step!r}:\n{self._messages}")

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self._process.kill()
        assert self.finish().code == -signal.SIGKILL

    def finish(self) -> Outcome:
        self._messages += self._progress.read()
        code = self._process.wait()
        self._output.seek(0)
        outcome = Outcome(code, self._output.read(), self._messages)
        print(f"{outcome.messages}{outcome.output}[exit code {code}]")
        return outcome


class Terminal:
    """An operator's terminal, on which every prompt is confirmed. pytest shows its transcript if a test fails."""

    def __init__(self, release: Release, folder: Path) -> None:
        self.release = release
        self.folder = folder
        self._durations_s: list[float] = []
        """How long each run of `raftq salvage` and `raftq rebuild` took."""

    @contextmanager
    def start(self, command: str, *options: str) -> Iterator[RunningCommand]:
        """Start a command of the manual in the namespace of the release."""
        line = command.replace("--namespace raftq", f"--namespace {self.release.namespace}")
        program, *arguments = *shlex.split(line), *options
        assert program == "raftq"
        print(f"$ raftq {shlex.join(arguments)}")
        began = time.monotonic()
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, b"yes\n")
            with (
                TemporaryFile("w+") as output,
                processes.Popen(
                    [sys.executable, "-m", "raftq_k8s.cli.main", *arguments],
                    cwd=self.folder,
                    stdin=terminal,
                    stdout=output,
                    stderr=subprocess.PIPE,
                    text=True,
                    timeout=timeouts.LONG_CLUSTER_TEST_S,
                ) as process,
            ):
                try:
                    yield RunningCommand(process, output)
                finally:
                    process.kill()
        finally:
            os.close(keyboard)
            os.close(terminal)
        if {"salvage", "rebuild"} & set(arguments):
            self._durations_s.append(time.monotonic() - began)

    def run(self, command: str, *options: str, code: int | None = 0) -> Outcome:
        """Run a command to its end, and check its exit code unless `code` is `None`."""
        with self.start(command, *options) as running:
            outcome = running.finish()
        assert code in (None, outcome.code), outcome.messages
        return outcome

    def diagnose_restore(self) -> Object | None:
        """Return the finding of `raftq doctor` about an unfinished restore."""
        findings = json.loads(self.run("raftq --namespace raftq doctor --json", code=None).output)["findings"]
        return next((dict(each) for each in findings if each["check"] == "restore"), None)

    def summarize(self, subject: str, kept: Sized) -> str:
        """Return a line for the fixture `figures`."""
        commands = f"{len(self._durations_s)} commands, {sum(self._durations_s):.0f} s"
        return f"{subject}: {commands}, all {len(kept):,} required keys kept"


def write_more(writes: AcknowledgedWrites) -> dict[str, int]:
    """Wait for some more writes, and return all that have been acknowledged so far."""
    writes.wait_continued(time.monotonic(), writes=30)
    return dict(writes.acknowledged)


def statefulset_name(release: Release) -> str:
    return release.members[0].rpartition("-")[0]


def recorded_cluster(release: Release) -> str | None:
    record: dict[str, str] = release.get("configmap", bootstrap_record(statefulset_name(release))).get("data", {})
    return record.get("cluster")


def temporary_pods(release: Release) -> list[Object]:
    return list(json.loads(release.kubectl("get", "pods", f"--selector={TEMPORARY_LABEL}", "--output=json"))["items"])


def wait_same_document(release: Release) -> Object:
    """Wait until every member has the leader's document, and return it."""

    def same() -> list[Object] | None:
        places = [release.place(pod) for pod in release.pods.values()]
        current = release.read(places[0], "/v1/data")
        own = [release.read(place, "/v1/data?consistency=local") for place in places]
        return own if own == [current] * len(release.members) else None

    return eventually(same, "the leader's document on every member")[0]


def wait_new_cluster(release: Release, *earlier: str) -> str:
    """Wait until all members vote in the cluster that the ConfigMap records, and return its ID, which must be new."""
    assert temporary_pods(release) == []
    assert ANNOTATION not in release.get("statefulset", statefulset_name(release))["metadata"].get("annotations", {})
    release.wait_settled()
    [cluster] = release.clusters()
    assert cluster not in earlier
    eventually(lambda: recorded_cluster(release) == cluster, "the new cluster in the ConfigMap", every_s=0.5)
    return cluster


def assert_rebuilt(release: Release, acknowledged: Mapping[str, int], *earlier: str) -> Object:
    """Check that all members of a new cluster have one document with the acknowledged writes. Return the document."""
    wait_new_cluster(release, *earlier)
    document = wait_same_document(release)
    assert acknowledged
    assert [key for key, number in acknowledged.items() if document.get(key, 0) < number] == []
    return document
