"""`raftq salvage` reads the volumes of all releases, and `raftq rebuild` writes with the agents' own release."""

import ast
import json
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from raftq_k8s.cli.rebuild import remote_volume, volume_program
from raftq_k8s.cli.rebuild.remote_volume import RemoteVolume
from raftq_k8s.cli.rebuild.survey import replay_folder
from raftq_k8s.node.offline_recovery import BackupHeader
from raftq_k8s.storage.offline import inspect_volume
from tests.support import processes
from tests.support.cli.volume_copies import read_files
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of
from tests.support.releases.stored_data import KEYS, MEMBER, WRITERS, since, unpack_volume

OLDEST_IMAGE = "3bf96830"
"""The release 0.13.0, whose image is the oldest that the two commands support."""
OLDEST_PYTHON = (3, 11)
"""The oldest Python on which an image of a supported release can have been built."""

START = """
import asyncio, json, sys
from pathlib import Path
from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.agent.startup_tasks import read_join_restriction, read_recovery_record, run_startup_tasks
from raftq_k8s.storage.sqlite import SqliteVolume

async def main(data, member):
    await run_startup_tasks(data, None)
    node = Raftq(RaftqOptions(), volume=SqliteVolume(data, member, reserve_bytes=0))
    await node.dispatch("serviceStarted", {"node": {"id": member, "time": 1}})
    await node.read(60)
    clusters = [node.status().cluster, read_join_restriction(data), read_recovery_record(data).recovered_from]
    print(json.dumps({"document": node.get_data(), "clusters": clusters, "term": node.status().term}))
    await node.destroy()

asyncio.run(main(Path(sys.argv[1]), sys.argv[2]))
"""


class TemporaryPod:
    """Runs the commands of a `RemoteVolume` in real processes, with the package of a release."""

    def __init__(self, main):
        self._variables = variables_of(main)

    async def stream_command(self, pod, container, command, feed, silence_s):
        assert command[0] == "python3"
        process = await processes.create_subprocess_exec(
            sys.executable, *command[1:], env=self._variables, stdin=PIPE, stdout=PIPE
        )
        try:
            process.stdin.writelines(feed)
            while chunk := await process.stdout.read(1 << 16):
                yield chunk
        finally:
            process.stdin.close()
            assert await process.wait() == 0


def replayed(folder):
    return replay_folder("copy", folder, inspect_volume(folder))


@pytest.mark.parametrize("main", WRITERS)
def test_volume_of_released_main_is_salvaged_whole(main, tmp_path):
    copy, state = replayed(unpack_volume(main, tmp_path))
    assert json.loads(state.document.whole()[0]) == KEYS
    assert len(copy.writes) == len(KEYS)


@pytest.mark.parametrize("main", [WRITERS[0], WRITERS[-1]], ids=["format 1", "format 2"])
@pytest.mark.parametrize(
    "harm", [lambda file: file.unlink(), lambda file: file.write_text("x")], ids=["lost", "damaged"]
)
def test_volume_of_released_main_is_salvaged_without_its_watermark(main, harm, tmp_path):
    [watermark] = unpack_volume(main, tmp_path).glob("raftq.*mark")
    harm(watermark)
    assert json.loads(replayed(tmp_path)[1].document.whole()[0]) == KEYS


def check_syntax(program):
    """Raise `SyntaxError` if the oldest Python cannot parse `program`. Ruff finds the cases that `ast` overlooks."""
    tree = ast.parse(program, feature_version=OLDEST_PYTHON)
    if any(getattr(node, "is_lazy", False) for node in ast.walk(tree)):  # `feature_version` lets these pass
        raise SyntaxError("lazy imports need Python 3.15")


@pytest.mark.parametrize(
    "program", [Path(volume_program.__file__).read_text(), remote_volume._LOADER], ids=["volume program", "loader"]
)
def test_program_for_installed_images_has_the_syntax_of_their_oldest_python(program):
    check_syntax(program)


@pytest.mark.parametrize(
    "program",
    ["try: pass\nexcept A, B: pass", "lazy import a", "lazy from a import b", "type X = int", "def f[T](): 0"],
)
def test_syntax_of_a_later_python_is_noticed(program):
    ast.parse(program)
    with pytest.raises(SyntaxError):
        check_syntax(program)


@HISTORY.mark
@pytest.mark.parametrize(
    "main",
    [
        pytest.param(each, marks=() if each in (OLDEST_IMAGE, RELEASE) else pytest.mark.long)
        for each in since(OLDEST_IMAGE)
    ],
)
async def test_released_main_runs_the_volume_program_and_starts_on_its_result(main, tmp_path):
    """No other test runs programs older than the latest release. See the protocol in `volume_program.py`."""
    data, downloaded = unpack_volume(main, tmp_path / "data"), tmp_path / "downloaded"
    files = read_files(data)
    volume = RemoteVolume(TemporaryPod(main), MEMBER, str(data))
    facts = await volume.describe()
    assert facts.folders == ["."]
    assert main != OLDEST_IMAGE or facts.version == "0.13.0"
    downloaded.mkdir()
    await volume.download(".", downloaded)
    copy, state = replayed(downloaded)

    header = BackupHeader(copy.cluster, copy.last_index, 1 << 30)
    await volume.stage("new", header.encode() + b"".join(state.freeze(for_backup=True).chunks(1000)))
    archive = await volume.switch("new", replaces=copy.cluster, is_first=True)
    assert read_files(data / "archive" / archive) == files

    command = [sys.executable, "-c", START, data, MEMBER]
    started = json.loads(processes.run(command, env=variables_of(main), stdout=PIPE, check=True).stdout)
    assert (started["document"], started["clusters"]) == (KEYS, ["new", "new", copy.cluster])
    assert started["term"] > header.term
