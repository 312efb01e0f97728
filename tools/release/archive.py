"""Reproducible archives, which do not depend on the file times, owners, modes or file order of the build machine."""

import gzip
import io
import tarfile
from collections.abc import Mapping
from pathlib import Path


def packed(files: Mapping[str, bytes], time: int, programs: frozenset[str] = frozenset()) -> bytes:
    """Return a `.tar.gz` of `files`, all with the modification time `time`. Files in `programs` are executable."""
    buffer = io.BytesIO()
    with (
        gzip.GzipFile(filename="", mode="wb", fileobj=buffer, mtime=time) as compressed,
        tarfile.open(fileobj=compressed, mode="w", format=tarfile.USTAR_FORMAT) as archive,
    ):
        for name in sorted(files):
            entry = tarfile.TarInfo(name)
            entry.size, entry.mtime = len(files[name]), time
            entry.mode = 0o755 if name in programs else 0o644
            archive.addfile(entry, io.BytesIO(files[name]))
    return buffer.getvalue()


def unpack(archive: bytes, folder: Path) -> None:
    """Extract one of this project's own tar archives, compressed or not, into `folder`."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(folder)
