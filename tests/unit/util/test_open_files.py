import resource

import pytest

from raftq_k8s.util.open_files import MAX_OPEN_FILES, raise_open_file_limit

NONE = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("soft", "hard", "becomes"),
    [
        (1024, 4096, 4096),
        (1024, 1 << 20, MAX_OPEN_FILES),
        (1024, NONE, MAX_OPEN_FILES),
        (1024, 1024, 1024),
        (1 << 18, 1 << 20, 1 << 18),
        (NONE, NONE, NONE),
    ],
)
def test_open_file_limit_is_raised_and_never_lowered(
    monkeypatch: pytest.MonkeyPatch, soft: int, hard: int, becomes: int
) -> None:
    now = (soft, hard)

    def set_to(_: int, limits: tuple[int, int]) -> None:
        nonlocal now
        now = limits

    monkeypatch.setattr(resource, "getrlimit", lambda _: now)
    monkeypatch.setattr(resource, "setrlimit", set_to)
    raise_open_file_limit()
    assert now == (becomes, hard)


def test_limit_stays_if_the_system_rejects_the_change(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: int, limits: tuple[int, int]) -> None:
        raise ValueError("not allowed to raise maximum limit")

    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, NONE))
    monkeypatch.setattr(resource, "setrlimit", refuse)
    raise_open_file_limit()


def test_open_file_limit_is_raised_as_far_as_macos_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    raised = []

    def set_to(_: int, limits: tuple[int, int]) -> None:
        if limits[0] > 10240:
            raise ValueError("Invalid argument")
        raised.append(limits)

    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, NONE))
    monkeypatch.setattr(resource, "setrlimit", set_to)
    raise_open_file_limit()
    assert raised == [(10240, NONE)]
