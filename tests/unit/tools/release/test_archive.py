import io
import tarfile

from tools.release.archive import packed


def test_order_does_not_matter_and_all_else_is_fixed() -> None:
    archive = packed({"b": b"2", "a": b"1"}, 7, programs=frozenset({"b"}))
    assert archive == packed({"a": b"1", "b": b"2"}, 7, programs=frozenset({"b"}))
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        found = [(each.name, each.mode, each.mtime, each.uid, each.uname) for each in files]
    assert found == [("a", 0o644, 7, 0, ""), ("b", 0o755, 7, 0, "")]
    assert archive[4:8] == (7).to_bytes(4, "little")  # the time in the header of gzip
