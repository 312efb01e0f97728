"""Builds the two images with which every node starts, so that the cluster needs no image registry."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.cluster.images import (
    PYTHON_ARCHIVE,
    PYTHON_IMAGE,
    PYTHON_VERSION,
    buildah,
    debian_mirror,
    export,
    import_archive,
)
from tests.cluster.layout import HOME, IMAGES
from tests.cluster.programs import create_environment
from tests.cluster.shell import PATH, say, sh, wait, write

PAUSE_IMAGE, _PAUSE_ARCHIVE = "localhost/pause:1", IMAGES / "pause.tar"
_STORE, _STORE_IS_COMPLETE = IMAGES / "store", IMAGES / "store-is-complete"
_UNNEEDED = """
    debootstrap etc/apt/sources.list etc/hostname etc/resolv.conf usr/local/**/__pycache__ usr/share/doc/*
    usr/share/info/* usr/share/locale/* usr/share/man/* var/cache/apt/*.bin var/cache/apt/archives/*.deb
    var/cache/debconf/*-old var/lib/apt/lists/*_* var/lib/dpkg/*-old var/log/*.log var/log/apt/*
"""


def build() -> None:
    if not _PAUSE_ARCHIVE.exists():
        with tempfile.TemporaryDirectory(dir=HOME) as root:
            shutil.copy(shutil.which("catatonit", path=PATH) or "catatonit", Path(root, "pause"))
            _commit(Path(root), PAUSE_IMAGE, _PAUSE_ARCHIVE, '--entrypoint=["/pause", "-P"]', "--user=65535:65535")
    if not PYTHON_ARCHIVE.exists():
        _build_python()
    if not _STORE_IS_COMPLETE.exists():
        _fill_store()


def _commit(root: Path, name: str, archive: Path, *settings: str) -> None:
    """Make an image from a folder, in buildah's storage and as an archive."""
    _STORE_IS_COMPLETE.unlink(missing_ok=True)
    container = buildah("from", "scratch").split()[-1]
    buildah("copy", container, root, "/")
    buildah("config", *settings, container)
    buildah("commit", "--rm", container, name)
    export(name, archive)


def _build_python() -> None:
    """Build a stand-in for the official Python image: Debian 13, with Python and pip in /usr/local."""
    say("building the Python base image, which takes about a minute")
    with tempfile.TemporaryDirectory(dir=HOME) as folder:
        root, packages = Path(folder, "root"), "ca-certificates,libffi8,libsqlite3-0,netbase"
        # In a mount namespace of its own, an interrupted debootstrap leaves no /proc or /sys mounted in the folder.
        sh(
            *("unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={packages}"),
            *("trixie", root, debian_mirror()),
        )
        _add_python(root, Path(folder, "python"))
        sh("rm", "--recursive", "--force", *(path for pattern in _UNNEEDED.split() for path in root.glob(pattern)))
        path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        _commit(root, PYTHON_IMAGE, PYTHON_ARCHIVE, f"--env=PATH={path}", "--env=LANG=C.UTF-8", "--cmd=python3")


def _add_python(root: Path, prefix: Path) -> None:
    """Install conda-forge's Python in `prefix`, and copy it to /usr/local of the image."""
    # As in the official image, Python uses Debian's OpenSSL, SQLite and other libraries. Debian has no libmpdec, and
    # its libexpat is too old.
    create_environment(prefix, f"python={PYTHON_VERSION}", "pip", "libexpat", "libmpdec", "tzdata", "--no-deps")
    files_with_prefix = sh("grep", "--recursive", "--files-with-matches", "-I", "--fixed-strings", prefix, prefix)
    for file in map(Path, files_with_prefix.splitlines()):
        file.write_bytes(file.read_bytes().replace(bytes(prefix), b"/usr/local"))
    binaries = prefix / f"bin/python{PYTHON_VERSION}", *prefix.glob("lib/python*/lib-dynload/*.so")
    sh("strip", *binaries)  # the symbols would add about 90 MB to each raftq image
    sh("cp", "--archive", *(prefix / name for name in ("bin", "include", "lib", "share")), root / "usr/local")


def _fill_store() -> None:
    """Unpack both images once, in a containerd store that every node then copies."""
    say("unpacking the base images")
    shutil.rmtree(_STORE, ignore_errors=True)
    with tempfile.TemporaryDirectory(dir=HOME) as folder:
        socket = Path(folder, "containerd.sock")
        plugins = '["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]'
        config = write(Path(folder, "config.toml"), f"version = 2\ndisabled_plugins = {plugins}\n")
        options = f"--config={config}", f"--root={_STORE}", f"--state={folder}/state", f"--address={socket}"
        containerd = subprocess.Popen(["containerd", *options], stderr=subprocess.DEVNULL)
        try:
            wait("containerd", socket.exists)
            for archive in (_PAUSE_ARCHIVE, PYTHON_ARCHIVE):
                import_archive(socket, archive)
        finally:
            containerd.terminate()
            containerd.wait()
    _STORE_IS_COMPLETE.touch()


def copy_store(target: Path) -> None:
    """Give a node the base images. containerd changes only its databases in place, so the rest are hard links."""
    sh("cp", "--archive", "--link", _STORE, target)
    for database in _STORE.glob("*/*.db"):
        sh("cp", "--remove-destination", database, target / database.relative_to(_STORE))
