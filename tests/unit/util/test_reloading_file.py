"""Files that are replaced while the process runs."""

import logging
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path

import pytest

from raftq_k8s.util import reloading_file
from raftq_k8s.util.reloading_file import ReloadingFile, UnusableFile
from tests.support import timeouts
from tests.support.waiting import eventually


class Clock:
    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


class CountedLoad:
    """Reads a file that must not be empty, and counts how often."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.count = 0

    def __call__(self) -> str:
        self.count += 1
        if not (text := self.path.read_text()):
            raise ValueError("it is empty")
        return text


@pytest.fixture
def load(tmp_path: Path) -> CountedLoad:
    path = tmp_path / "token"
    path.write_text("first")
    return CountedLoad(path)


@pytest.fixture
def file(load: CountedLoad) -> ReloadingFile[str]:
    return ReloadingFile("token", [load.path], load)


def replace(path: Path, text: str) -> None:
    """Like the kubelet: another file takes the place of the old one."""
    new = path.with_suffix(".new")
    new.write_text(text)
    new.replace(path)


def test_file_is_loaded_once_until_it_changes(file: ReloadingFile[str], load: CountedLoad) -> None:
    assert load.count == 0
    assert [file.get(), file.get_last_valid(), file.get()] == ["first"] * 3
    assert load.count == 1
    replace(load.path, "other")
    assert [file.get(), file.get_last_valid()] == ["other"] * 2
    assert load.count == 2


@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (lambda path: path.unlink(), "No such file or directory"),
        (lambda path: path.write_text(""), "it is empty"),
        (lambda path: path.write_bytes(b"\xff"), "'utf-8' codec"),
    ],
)
def test_get_raises_while_file_is_unusable(
    file: ReloadingFile[str], load: CountedLoad, spoil: Callable[[Path], object], cause: str
) -> None:
    file.get()
    spoil(load.path)
    for _ in range(2):
        with pytest.raises(UnusableFile, match=cause) as raised:
            file.get()
        assert str(load.path) in str(raised.value)
    load.path.write_text("first")
    assert file.get() == "first"


def test_last_valid_value_is_kept_and_error_logged_once(
    file: ReloadingFile[str], load: CountedLoad, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    file.get()
    load.path.write_text("")
    assert [file.get_last_valid(), file.get_last_valid()] == ["first"] * 2
    load.path.write_text("second")
    assert file.get_last_valid() == "second"
    load.path.write_text("")
    assert file.get_last_valid() == "second"
    assert [record.levelname for record in caplog.records] == ["ERROR", "INFO", "ERROR"]
    first, loaded, second = caplog.messages
    assert first == second
    assert str(load.path) in first
    assert "it is empty" in first
    assert "token" in loaded


def test_without_any_valid_value_both_raise(file: ReloadingFile[str], load: CountedLoad) -> None:
    load.path.unlink()
    for get in (file.get, file.get_last_valid):
        with pytest.raises(UnusableFile):
            get()


def test_complete_message_of_load_is_kept(tmp_path: Path) -> None:
    def load() -> str:
        raise UnusableFile("the certificate has expired")

    with pytest.raises(UnusableFile, match=r"^the certificate has expired$"):
        ReloadingFile("certificate", [tmp_path], load).get()


def test_files_are_checked_once_per_interval(load: CountedLoad) -> None:
    clock = Clock()
    file = ReloadingFile("token", [load.path], load, check_interval_s=1.0, clock=clock)
    assert file.get() == "first"
    replace(load.path, "other")
    clock.now += 0.9
    assert file.get() == "first"
    clock.now += 0.1
    assert file.get() == "other"


def test_invalidate_loads_again_at_once(load: CountedLoad) -> None:
    file = ReloadingFile("token", [load.path], load, check_interval_s=60.0, clock=Clock())
    file.get()
    replace(load.path, "other")
    file.invalidate()
    assert file.get() == "other"


def test_change_of_any_file_reloads_all(tmp_path: Path) -> None:
    paths = [tmp_path / "tls.crt", tmp_path / "tls.key"]
    for path in paths:
        path.write_text("a")
    file = ReloadingFile("certificate", paths, lambda: "".join(path.read_text() for path in paths))
    assert file.get() == "aa"
    replace(paths[1], "b")
    assert file.get() == "ab"


def test_change_of_permissions_is_noticed(file: ReloadingFile[str], load: CountedLoad) -> None:
    """Neither size nor modification time changes then."""
    file.get()
    load.path.chmod(0o640)
    file.get()
    assert load.count == 2


def test_failed_read_is_repeated_but_invalid_content_is_not(tmp_path: Path) -> None:
    results: list[Exception | str] = [OSError(24, "Too many open files"), ValueError("it is empty"), "value"]

    def load() -> str:
        if isinstance(result := results.pop(0), Exception):
            raise result
        return result

    file = ReloadingFile("token", [tmp_path], load)
    with pytest.raises(UnusableFile, match="Too many open files"):
        file.get()
    for _ in range(2):
        with pytest.raises(UnusableFile, match="it is empty"):
            file.get()
    file.invalidate()
    assert file.get() == "value"


def test_value_stays_in_use_until_a_hung_volume_returns(load: CountedLoad, monkeypatch: pytest.MonkeyPatch) -> None:
    file = ReloadingFile("token", [load.path], load, may_hang=True)
    file.get()
    load.path.write_text("second")
    has_returned = threading.Event()
    version = reloading_file._version
    calls = []

    def hung_version(path: Path) -> object:
        calls.append(path)
        has_returned.wait(timeouts.CONDITION_S)
        has_returned.set()
        return version(path)

    monkeypatch.setattr(reloading_file, "_version", hung_version)
    assert [file.get_last_valid() for _ in range(3)] == ["first"] * 3
    assert len(calls) <= 1
    has_returned.set()
    eventually(lambda: file.get_last_valid() == "second")


def test_result_that_comes_too_late_is_used_at_the_next_check(
    load: CountedLoad, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = ReloadingFile("token", [load.path], load, may_hang=True)
    file.get()
    load.path.write_text("second")
    may_return = threading.Semaphore(0)
    version = reloading_file._version

    def slow_version(path: Path) -> object:
        may_return.acquire(timeout=timeouts.CONDITION_S)
        return version(path)

    monkeypatch.setattr(reloading_file, "_version", slow_version)
    for expected in "first", "second":
        assert file.get_last_valid() == expected
        may_return.release()
        assert file._stat_thread is not None
        file._stat_thread.join()


def test_only_the_first_file_of_a_hung_volume_gets_the_full_timeout(
    load: CountedLoad, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = [ReloadingFile("token", [load.path], load, may_hang=True) for _ in range(3)]
    assert [each.get() for each in files] == ["first"] * 3
    has_returned = threading.Event()
    waits = []
    monkeypatch.setattr(reloading_file, "_awaited", deque(maxlen=1))
    monkeypatch.setattr(reloading_file, "_version", lambda _: has_returned.wait(timeouts.CONDITION_S))
    monkeypatch.setattr(reloading_file.Thread, "join", lambda _, seconds: waits.append(seconds))
    assert [each.get() for each in files] == ["first"] * 3
    has_returned.set()
    assert waits == [reloading_file._STAT_TIMEOUT_S, *[reloading_file._BRIEF_TIMEOUT_S] * 2]
