import gzip
import json
from types import SimpleNamespace

import pytest

from raftq_k8s.cli.rebuild.remote_volume import RemoteVolume, VolumeFailed
from tests.support.cli.volume_copies import read_files


def replying(output):
    """Return a volume whose temporary pod prints `output`, seven bytes at a time."""

    async def stream_command(*_):
        for start in range(0, len(output), 7):
            yield output[start : start + 7]

    return RemoteVolume(SimpleNamespace(stream_command=stream_command), "m-0", "/data")


def reply(files):
    sizes = {name: len(content) for name, content in files.items()}
    return gzip.compress(b"".join([json.dumps({"files": sizes}).encode(), b"\n", *files.values()]))


async def test_download_splits_the_reply_into_its_files(tmp_path):
    files = {"large": b"0123456789\n" * 20_000, "empty": b"", "small": b"\n"}
    await replying(reply(files)).download(".", tmp_path)
    assert read_files(tmp_path) == files


async def test_download_writes_only_into_its_destination(tmp_path):
    (tmp_path / "copy").mkdir()
    await replying(reply({"../file": b"x"})).download(".", tmp_path / "copy")
    assert read_files(tmp_path) == {"copy/file": b"x"}


async def test_reply_that_is_cut_off_anywhere_is_an_error(tmp_path):
    whole = reply({"file": b"content"})
    for length in range(len(whole)):
        with pytest.raises(VolumeFailed):
            await replying(whole[:length]).download(".", tmp_path)
    assert read_files(tmp_path) == {}


async def test_reply_with_a_wrong_checksum_is_an_error(tmp_path):
    whole = reply({"file": b"content"})
    with pytest.raises(VolumeFailed):
        await replying(whole[:-8] + bytes(4) + whole[-4:]).download(".", tmp_path)
