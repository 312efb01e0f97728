"""Agents that fill the Secret NAME-auth and copy it, with a fake Kubernetes API."""

import asyncio
import logging
import os
import tarfile
import time
from base64 import b64decode
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, nullcontext
from copy import replace
from pathlib import Path

import pytest

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.controllers.auth_copies import COPIES, LastRun, read_last_run
from raftq_k8s.controllers.auth_secret import AuthSecret, AuthTimings, wait_before_restoring
from raftq_k8s.controllers.auth_values import find_problems
from raftq_k8s.controllers.pod_model import CLUSTER_ANNOTATION, PodSet
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.objects import ObjectMeta
from raftq_k8s.storage.offline import FENCED_FILE, WAL_FILE
from raftq_k8s.storage.schema import DATABASE_FILE
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import VolumeUnusable
from raftq_k8s.util.reloading_file import UnusableFile
from tests.support import timeouts
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.logged import logged
from tests.support.kube.overload import Overload
from tests.support.paths import REPOSITORY

NAME = "raftq-auth"
SHARED = "sixteen-characters"
LONG = 3600.0
FAST = AuthTimings(retry=0.005, poll=0.005, write_back=LONG, joint_start=LONG, check=0.01, rare_check=0.02)


class Member:
    """One agent with its volume, and the directory where the kubelet mounts the Secret."""

    def __init__(self, api: FakeKubeApi, folder: Path, timings: AuthTimings = FAST) -> None:
        self.mount, self.data = folder / "mount", folder / "data"
        self.mount.mkdir(parents=True)
        self.data.mkdir()
        self.client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=1)
        self.secret = AuthSecret(self.client, PodSet("raftq", "app=raftq"), self.mount, self.data, timings)

    def use_tokens(self, *files: Path) -> None:
        """Restart the agent with settings that name these token files. By default, they name both copies."""
        files = files or (self.data / "raftq.admin-token", self.data / "raftq.metrics-token")
        pods = PodSet("raftq", "app=raftq")
        self.secret = AuthSecret(self.client, pods, self.mount, self.data, FAST, token_files=files)

    def move_copies(self, directory: str = "memory") -> Path:
        """Restart the agent with `auth_copies`, and return that directory. A new name stands for a new pod."""
        copies = self.data.parent / directory
        copies.mkdir(exist_ok=True)
        self.secret = AuthSecret(self.client, PodSet("raftq", "app=raftq"), self.mount, self.data, FAST, copies=copies)
        return copies

    async def obtain(self) -> dict[str, str]:
        await self.secret.obtain()
        return self.copies()

    def copies(self) -> dict[str, str]:
        """Without the new file that is about to replace one."""
        return {key: (self.data / file).read_text() for key, file in COPIES.items() if (self.data / file).exists()}

    def copy(self, **values: str) -> None:
        for key, value in values.items():
            (self.data / f"raftq.{key}").write_text(value)

    def stopped_long_ago(self, *left_behind: str) -> None:
        for name in (DATABASE_FILE, *left_behind):
            (self.data / name).touch()
            os.utime(self.data / name, (0, 0))

    def mounted(self, **values: str) -> None:
        for key, value in values.items():
            (self.mount / key).write_text(value)

    @contextmanager
    def running(self) -> Iterator[None]:
        task = asyncio.create_task(self.secret.run())
        try:
            yield
        finally:
            task.cancel()


@pytest.fixture
async def api() -> AsyncIterator[FakeKubeApi]:
    async with FakeKubeApi() as fake:
        fake.create_secret(NAME)
        yield fake


@pytest.fixture
async def members(api: FakeKubeApi, tmp_path: Path) -> AsyncIterator[list[Member]]:
    members = [Member(api, tmp_path / str(ordinal)) for ordinal in range(3)]
    yield members
    for member in members:
        await member.client.close()


@pytest.fixture
def member(members: list[Member]) -> Member:
    return members[0]


def written(api: FakeKubeApi) -> dict[str, str]:
    return {key: b64decode(value).decode() for key, value in api.secrets[NAME].get("data", {}).items()}


async def test_members_that_start_at_once_end_with_the_same_values(api: FakeKubeApi, members: list[Member]) -> None:
    first, *others = await asyncio.gather(*(member.obtain() for member in members))
    assert first == written(api)
    assert others == [first, first]
    assert min(map(len, first.values())) >= 32


async def test_copies_are_for_owner_and_group_alone(member: Member) -> None:
    await member.obtain()
    assert {file.name: file.stat().st_mode & 0o777 for file in member.data.iterdir()} == {
        "raftq.secret": 0o660,
        "raftq.token": 0o660,
    }


async def test_mounted_values_need_no_request(api: FakeKubeApi, member: Member) -> None:
    member.mounted(secret=SHARED, token="t")
    assert await member.obtain() == {"secret": SHARED, "token": "t"}
    assert api.requests == []


async def test_member_with_copies_starts_without_the_api(api: FakeKubeApi, member: Member) -> None:
    api.refuse = lambda request: 503
    member.copy(secret=SHARED, token="t")
    assert await member.obtain() == {"secret": SHARED, "token": "t"}


async def test_blank_member_waits_for_the_api(api: FakeKubeApi, member: Member) -> None:
    api.refuse = lambda request: 503
    task = asyncio.create_task(member.obtain())
    await api.until(lambda: len(api.requests) > 3)
    assert not task.done()
    api.refuse = lambda request: None
    assert await task == written(api)


async def test_emptied_secret_gets_the_copied_values(api: FakeKubeApi, member: Member) -> None:
    member.copy(secret=SHARED, token="t")
    await member.obtain()
    assert written(api) == {"secret": SHARED, "token": "t"}


async def test_only_the_missing_value_is_written(api: FakeKubeApi, member: Member) -> None:
    api.create_secret(NAME, token="chosen by a person")
    member.copy(secret=SHARED, token="t")
    assert await member.obtain() == written(api) == {"secret": SHARED, "token": "chosen by a person"}


async def test_blank_member_leaves_an_emptied_secret_to_members_with_copies(
    api: FakeKubeApi, members: list[Member]
) -> None:
    api.create("raftq-1", term=7)
    blank, old, _ = members
    old.copy(secret=SHARED, token="t")
    task = asyncio.create_task(blank.obtain())
    await api.until(lambda: len(api.requests) > 4)
    assert written(api) == {}
    with old.running():
        assert await task == {"secret": SHARED, "token": "t"}


async def test_values_are_generated_if_nobody_writes_them_back_in_time(api: FakeKubeApi, tmp_path: Path) -> None:
    """As in a cluster that used other Secrets before."""
    api.create("raftq-1", term=7)
    member = Member(api, tmp_path / "new", AuthTimings(retry=0.005, poll=0.005, write_back=0.0))
    assert await member.obtain() == written(api)
    await member.client.close()


async def test_member_that_is_older_than_the_secret_waits_for_nobody(api: FakeKubeApi, member: Member) -> None:
    """After an upgrade from the first 0.1.0 release, which had no such Secret."""
    api.create("raftq-1", term=7)
    with tarfile.open(REPOSITORY / "tests/compatibility/stored/volume-8fbebe1.tar.xz") as volume:
        for file in filter(tarfile.TarInfo.isfile, volume):
            (member.data / Path(file.name).name).write_bytes(volume.extractfile(file).read())
    assert await asyncio.wait_for(member.obtain(), timeouts.CONDITION_S) == written(api)
    assert written(api).keys() == {"secret", "token"}


@pytest.mark.parametrize("is_running", [True, False], ids=["others run", "all pods restart"])
async def test_database_without_copies_leaves_an_emptied_secret_to_members_with_copies(
    api: FakeKubeApi, members: list[Member], is_running: bool
) -> None:
    if is_running:
        api.create("raftq-1", term=7)
    without, old, _ = members
    (without.data / DATABASE_FILE).touch()
    old.copy(secret=SHARED, token="t")
    task = asyncio.create_task(without.obtain())
    await api.until(lambda: len(api.requests) > 4 or task.done())
    assert written(api) == {}
    await old.obtain()
    assert await task == {"secret": SHARED, "token": "t"}


async def test_short_wait_applies_only_if_no_cluster_is_running(api: FakeKubeApi, tmp_path: Path) -> None:
    api.create("raftq-1", term=7)
    member = Member(api, tmp_path, replace(FAST, joint_start=0.0))
    (member.data / DATABASE_FILE).touch()
    task = asyncio.create_task(member.obtain())
    await api.until(lambda: len(api.requests) > 4 or task.done())
    assert written(api) == {}
    api.delete("raftq-1")
    assert await asyncio.wait_for(task, timeouts.CONDITION_S) == written(api)
    await member.client.close()


async def test_replaced_values_are_copied_while_the_agent_runs(api: FakeKubeApi, member: Member) -> None:
    member.mounted(secret=SHARED, token="t")
    await member.obtain()
    with member.running():
        member.mounted(token="t\nnew")
        await api.until(lambda: member.copies() == {"secret": SHARED, "token": "t\nnew"})
    assert api.requests == []


async def test_running_agent_refills_an_emptied_secret(api: FakeKubeApi, member: Member) -> None:
    member.mounted(secret=SHARED, token="t")
    await member.obtain()
    with member.running():
        member.mounted(token="new")
        await api.until(lambda: member.copies()["token"] == "new")
        for file in member.mount.iterdir():
            file.unlink()
        await api.until(lambda: written(api) == {"secret": SHARED, "token": "new"})


async def test_failed_refill_is_logged_once_although_the_mount_is_read_in_between(
    api: FakeKubeApi, member: Member, caplog: pytest.LogCaptureFixture
) -> None:
    api.refuse = lambda request: 503
    with member.running():
        await api.until(lambda: member.secret.metrics.errors >= 4)
    assert len(logged(caplog, "controllers.auth_secret")) == 1


@pytest.mark.parametrize("status", [404, 403, 503])
async def test_log_says_what_to_do(
    api: FakeKubeApi, member: Member, status: int, caplog: pytest.LogCaptureFixture, snapshot: Callable[..., None]
) -> None:
    api.refuse = lambda request: status
    with caplog.at_level(logging.WARNING):
        task = asyncio.create_task(member.obtain())
        await api.until(lambda: logged(caplog, "controllers.auth_secret"))
        task.cancel()
    snapshot(logged(caplog, "controllers.auth_secret")[0], {api.url: "API"})


async def test_missing_volume_is_reported_at_once(member: Member, snapshot: Callable[..., None]) -> None:
    member.data.rmdir()
    with pytest.raises(VolumeUnusable) as raised:
        await member.obtain()
    snapshot(str(raised.value), {str(member.data): "DATA"})


async def test_blank_member_waits_as_a_busy_api_asks(member: Member, overload: Overload) -> None:
    overload.begin("GET", NAME)
    await member.obtain()
    assert await overload.is_obeyed()


async def test_only_the_tokens_whose_copies_are_used_are_generated(api: FakeKubeApi, member: Member) -> None:
    member.use_tokens(member.mount / ".." / "data" / "raftq.admin-token", member.mount / "raftq.metrics-token")
    assert await member.obtain() == written(api)
    assert written(api).keys() == {"secret", "token", "admin-token"}


@pytest.mark.parametrize("is_emptied", [False, True], ids=["helm upgrade", "helm upgrade --force"])
async def test_tokens_are_enabled_in_a_running_cluster_without_waiting(
    api: FakeKubeApi, members: list[Member], is_emptied: bool
) -> None:
    api.create("raftq-1", term=7)
    api.create_secret(NAME, **({} if is_emptied else {"secret": SHARED, "token": "t"}))
    for member in members:
        member.copy(secret=SHARED, token="t")
        member.use_tokens()
    copies = await asyncio.wait_for(asyncio.gather(*(each.obtain() for each in members)), timeouts.CONDITION_S)
    assert copies == 3 * [written(api)]
    assert (written(api)["secret"], written(api)["token"], len(set(written(api).values()))) == (SHARED, "t", 4)


async def test_emptied_secret_gets_the_same_admin_and_metrics_tokens(api: FakeKubeApi, members: list[Member]) -> None:
    blank, old, _ = members
    blank.use_tokens()
    old.use_tokens()
    before = await old.obtain()
    api.create("raftq-1", term=7)
    api.create_secret(NAME)
    api.requests.clear()
    task = asyncio.create_task(blank.obtain())
    await api.until(lambda: len(api.requests) > 4)
    with old.running():
        assert await task == before == written(api)


async def test_agent_that_does_not_use_the_tokens_leaves_them_alone(api: FakeKubeApi, member: Member) -> None:
    """This happens during the rollout that enables them, and after a rollback."""
    values = {"secret": SHARED, "token": "t", "admin-token": "a", "metrics-token": "m"}
    api.create_secret(NAME, **values)
    assert await member.obtain() == {"secret": SHARED, "token": "t"}
    assert written(api) == values


@pytest.mark.parametrize("status", [None, 403])
async def test_requested_check_reads_once_and_keeps_values_that_are_newer_than_the_mount(
    api: FakeKubeApi, member: Member, status: int | None
) -> None:
    member.mounted(secret=SHARED, token="t")
    await member.obtain()
    api.create_secret(NAME, secret=SHARED, token="new")
    api.refuse = lambda request: status
    member.secret.request_check()
    with member.running():
        await api.until(lambda: member.secret.metrics.count > 3)
    assert (len(api.requests), written(api)["token"]) == (1, "new")


async def test_requested_check_is_repeated_after_a_transient_failure(api: FakeKubeApi, member: Member) -> None:
    member.mounted(secret=SHARED, token="t")
    await member.obtain()
    api.refuse = lambda request: None if member.secret.metrics.errors else 500
    member.secret.request_check()
    with member.running():
        await api.until(lambda: written(api) == {"secret": SHARED, "token": "t"})


@pytest.mark.parametrize(
    ("last_run", "annotations", "wait_s"),
    [
        pytest.param(LastRun(), [{}], 0, id="first installation"),
        pytest.param(LastRun(idle_s=LONG), [{}], 0, id="reinstallation"),
        pytest.param(LastRun(idle_s=5), [{CLUSTER_ANNOTATION: "c"}], 0, id="rollout"),
        pytest.param(LastRun(is_unfinished=True, idle_s=5), [{CLUSTER_ANNOTATION: "c"}], 0, id="crash"),
        pytest.param(LastRun(is_unfinished=True, idle_s=LONG), [], 0, id="snapshot of the only member"),
        pytest.param(LastRun(is_unfinished=True, idle_s=LONG), [{}], 30, id="snapshot"),
        pytest.param(LastRun(idle_s=LONG), [{}, {CLUSTER_ANNOTATION: "c"}], 180, id="return to a running cluster"),
        pytest.param(LastRun(is_fenced=True), [], 180, id="scale-down"),
    ],
)
def test_only_a_member_that_may_have_missed_a_rotation_waits(
    last_run: LastRun, annotations: list[dict[str, str]], wait_s: float
) -> None:
    others = [ObjectMeta("other", "uid", "1", annotations=each) for each in annotations]
    assert wait_before_restoring(last_run, others, AuthTimings()) == wait_s


def test_volume_shows_when_and_whether_its_database_was_closed(tmp_path: Path) -> None:
    assert read_last_run(tmp_path, time.time()) == LastRun()
    for _ in ("new volume", "existing volume"):
        volume = SqliteVolume(tmp_path, "raftq-0", reserve_bytes=0)
        volume.open()
        for file in tmp_path.iterdir():
            os.utime(file, (0, 0))
        assert read_last_run(tmp_path, LONG) == LastRun(is_unfinished=True, idle_s=LONG)
        volume.close()
        closed = read_last_run(tmp_path, time.time())
        assert not closed.is_unfinished
        assert closed.idle_s < LONG


@pytest.mark.parametrize(
    ("left_behind", "is_running"),
    [([FENCED_FILE], False), ([WAL_FILE], False), ([], True)],
    ids=["scale-down", "killed", "running cluster"],
)
async def test_revoked_token_does_not_return_from_an_old_volume(
    api: FakeKubeApi, members: list[Member], left_behind: list[str], is_running: bool
) -> None:
    current, old, _ = members
    api.create("raftq-0", **({"term": 7} if is_running else {}))
    current.copy(secret=SHARED, token="t")
    old.copy(secret=SHARED, token="revoked")
    old.stopped_long_ago(*left_behind)
    task = asyncio.create_task(old.obtain())
    await api.until(lambda: len(api.requests) > 4 or task.done())
    assert (written(api), task.done()) == ({}, False)
    await current.obtain()
    assert await task == written(api) == {"secret": SHARED, "token": "t"}


async def test_reinstallation_waits_for_no_other_pod(api: FakeKubeApi, member: Member) -> None:
    api.create("raftq-1")
    member.copy(secret=SHARED, token="t")
    member.stopped_long_ago()
    assert await asyncio.wait_for(member.obtain(), timeouts.CONDITION_S) == written(api)
    assert written(api)["token"] == "t"


async def test_removed_member_restores_its_copies_if_nobody_else_does(api: FakeKubeApi, tmp_path: Path) -> None:
    member = Member(api, tmp_path, replace(FAST, write_back=0.02))
    member.copy(secret=SHARED, token="t")
    member.stopped_long_ago(FENCED_FILE)
    await asyncio.wait_for(member.obtain(), timeouts.CONDITION_S)
    assert written(api) == {"secret": SHARED, "token": "t"}
    await member.client.close()


@pytest.mark.parametrize(
    ("status", "left_behind"), [(403, [FENCED_FILE]), (404, [FENCED_FILE]), (503, [FENCED_FILE]), (503, [])]
)
async def test_member_with_doubtful_copies_does_not_start_with_them_after_an_error(
    api: FakeKubeApi, member: Member, status: int, left_behind: list[str]
) -> None:
    api.refuse = lambda request: status
    member.copy(secret=SHARED, token="revoked")
    member.stopped_long_ago(*left_behind)
    task = asyncio.create_task(member.obtain())
    await api.until(lambda: len(api.requests) > 4 or task.done())
    assert not task.done()
    task.cancel()


@pytest.mark.parametrize(("key", "value"), [("secret", f"{SHARED}\nshort"), ("token", "\ufeff")])
async def test_unusable_value_keeps_the_copies_and_causes_one_event(
    api: FakeKubeApi, members: list[Member], key: str, value: str
) -> None:
    before = {"secret": SHARED, "token": "t"}
    secret = api.create_secret(NAME, **before | {key: value})
    for member in members:
        member.copy(**before)
        member.mounted(**before | {key: value})
        await run_briefly(api, member)
        assert member.copies() == before
    [event] = api.events.values()
    assert (event["type"], event["reason"]) == ("Warning", "UnusableCredentials")
    assert event["involvedObject"]["uid"] == secret["metadata"]["uid"]
    assert f"key {key}" in event["message"]
    assert len(api.statuses("POST")) == len(members)


@pytest.mark.parametrize(("status", "events"), [(503, 1), (403, 0)])
async def test_event_is_retried_only_after_a_transient_failure(
    api: FakeKubeApi, member: Member, status: int, events: int
) -> None:
    api.create_secret(NAME, secret="short", token="t")
    member.mounted(secret="short", token="t")
    api.refuse = lambda request: None if member.secret.metrics.count else status
    with member.running():
        await api.until(lambda: member.secret.metrics.count > 3)
    assert len(api.events) == events


async def test_value_that_only_the_mount_still_has_causes_no_event(api: FakeKubeApi, member: Member) -> None:
    api.create_secret(NAME, secret=SHARED, token="t")
    member.copy(secret=SHARED, token="t")
    member.mounted(secret="short", token="t")
    await run_briefly(api, member)
    assert not api.events


@pytest.mark.parametrize("value", [b"t", b"\xef\xbb\xbf", "t".encode("utf-16"), b"\xff\xfet", b"\x80\x81", b"\xc2\xa0"])
def test_token_is_refused_exactly_if_the_http_api_cannot_load_it(tmp_path: Path, value: bytes) -> None:
    (tmp_path / "token").write_bytes(value)
    with pytest.raises(UnusableFile) if find_problems({"token": value}, (), 0) else nullcontext():
        Authorizer("", tmp_path / "token")


def files(directory: Path) -> dict[str, str]:
    return {file.name.removeprefix("raftq."): file.read_text() for file in directory.iterdir()}


async def run_briefly(api: FakeKubeApi, member: Member) -> None:
    await member.obtain()
    with member.running():
        await api.until(lambda: member.secret.metrics.count > 3)


async def test_nothing_is_copied_to_the_volume_if_the_copies_belong_elsewhere(api: FakeKubeApi, member: Member) -> None:
    memory = member.move_copies()
    member.mounted(secret=SHARED, token="t")
    await run_briefly(api, member)
    assert (files(memory), files(member.data), api.requests) == ({"secret": SHARED, "token": "t"}, {}, [])


@pytest.mark.parametrize(
    ("old", "current"),
    [("t", "t"), ("t", "t\nnew"), ("t\nnew", "new\nt"), ("t\nnew\n", "new")],
    ids=["same", "rotation began", "rotation went on", "rotation ended"],
)
async def test_old_copies_are_deleted_if_the_secret_holds_their_values(
    api: FakeKubeApi, member: Member, old: str, current: str
) -> None:
    api.create_secret(NAME, **{"secret": SHARED, "token": current, "admin-token": "unused"})
    member.mounted(secret=SHARED, token=current)
    member.copy(**{"secret": SHARED, "token": old, "token.new": old, "admin-token": "unused"})
    memory = member.move_copies()
    await run_briefly(api, member)
    assert (files(memory), files(member.data)) == ({"secret": SHARED, "token": current}, {})
    assert len(api.requests) == 1


@pytest.mark.parametrize("status", [None, 403, 404, 503], ids=["emptied", "forbidden", "deleted", "unavailable"])
async def test_old_copies_stay_while_only_the_mount_shows_their_values(
    api: FakeKubeApi, member: Member, status: int | None
) -> None:
    api.refuse = lambda request: status
    member.mounted(secret=SHARED, token="t")
    member.copy(secret=SHARED, token="t")
    member.move_copies()
    await run_briefly(api, member)
    assert files(member.data) == {"secret": SHARED, "token": "t"}
    api.refuse = lambda request: None
    api.create_secret(NAME, secret=SHARED, token="t")
    with member.running():
        await api.until(lambda: not any(member.data.iterdir()))


async def test_old_copies_refill_an_emptied_secret(api: FakeKubeApi, member: Member) -> None:
    member.copy(secret=SHARED, token="t")
    memory = member.move_copies()
    await member.obtain()
    assert written(api) == files(memory) == {"secret": SHARED, "token": "t"}


@pytest.mark.parametrize("is_on_volume", [True, False], ids=["first pod with the setting", "restarted container"])
async def test_copies_in_either_place_start_the_agent_without_the_api(
    api: FakeKubeApi, member: Member, is_on_volume: bool
) -> None:
    api.refuse = lambda request: 503
    memory = member.move_copies()
    for key in ("secret", "token"):
        ((member.data if is_on_volume else memory) / f"raftq.{key}").write_text(SHARED)
    await asyncio.wait_for(member.obtain(), timeouts.CONDITION_S)
    assert files(memory) == {"secret": SHARED, "token": SHARED}


async def test_newer_copy_takes_precedence_over_the_old_one(api: FakeKubeApi, member: Member) -> None:
    member.copy(secret=SHARED, token="revoked")
    (member.move_copies() / "raftq.token").write_text("t")
    await member.obtain()
    assert written(api) == {"secret": SHARED, "token": "t"}


async def test_old_copy_with_another_value_is_kept_but_never_restored(api: FakeKubeApi, member: Member) -> None:
    api.create_secret(NAME, secret=SHARED, token="t")
    member.copy(secret=SHARED, token="revoked")
    member.move_copies()
    await member.obtain()
    with member.running():
        await api.until(lambda: [file.name for file in member.data.iterdir()] == ["raftq.token.replaced"])
    assert files(member.data) == {"token.replaced": "revoked"}
    api.create_secret(NAME)
    member.move_copies("next pod")
    await member.obtain()
    assert written(api)["token"] != "revoked"


async def test_another_path_to_the_data_directory_keeps_the_copies(api: FakeKubeApi, member: Member) -> None:
    api.create_secret(NAME, secret=SHARED, token="t")
    member.mounted(secret=SHARED, token="t")
    (member.data.parent / "link").symlink_to(member.data)
    member.move_copies("link")
    await run_briefly(api, member)
    assert files(member.data) == {"secret": SHARED, "token": "t"}


async def test_members_that_all_lost_their_copies_agree_on_new_values(api: FakeKubeApi, tmp_path: Path) -> None:
    members = [Member(api, tmp_path / name, replace(FAST, joint_start=0.02)) for name in "abc"]
    for member in members:
        (member.data / DATABASE_FILE).touch()
    assert await asyncio.gather(*(member.obtain() for member in members)) == 3 * [written(api)]
    for member in members:
        await member.client.close()
