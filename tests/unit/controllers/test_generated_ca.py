"""Agents that generate, restore and replace the CA in the Secret NAME-auth, with a fake Kubernetes API."""

import asyncio
import errno
import logging
import ssl
from base64 import b64decode, encodebytes
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from copy import replace
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from raftq_k8s.api.tls import HttpTls
from raftq_k8s.controllers import auth_copies, generated_ca
from raftq_k8s.controllers.auth_secret import AuthSecret, AuthTimings
from raftq_k8s.controllers.pod_model import PodSet
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.storage.disk_space import RESERVE_FILE
from raftq_k8s.storage.offline import FENCED_FILE
from raftq_k8s.storage.schema import DATABASE_FILE, replace_file
from raftq_k8s.storage.volume import VolumeUnusable
from raftq_k8s.util import certificates
from raftq_k8s.util.tls_files import handshake_in_memory, load_pem
from tests.support import timeouts
from tests.support.authorities import in_secret, make_ca
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.logged import logged

SECRET = "raftq-auth"
NAME = "raftq.test.svc"
SHARED = "sixteen-characters"
LONG = 3600.0
FAST = AuthTimings(retry=0.005, poll=0.005, write_back=LONG, joint_start=LONG, check=0.01, rare_check=0.02)
TOKENS = {"secret": SHARED, "token": "t"}
HALVES = ("ca.crt", "ca.key")


def new_ca() -> dict[str, str]:
    return {key: value.decode() for key, value in generated_ca.generate().items()}


CA, OTHER = new_ca(), new_ca()


class Member:
    def __init__(self, api: FakeKubeApi, folder: Path) -> None:
        self.name, self.mount, self.data = folder.name, folder / "mount", folder / "data"
        self.mount.mkdir(parents=True)
        self.data.mkdir()
        self.client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=1)
        self.restart()

    def restart(self, name: str = NAME, copies: Path | None = None, **timings: float) -> None:
        self.copies = copies or self.data
        self.copies.mkdir(exist_ok=True)
        self.secret = AuthSecret(
            self.client,
            PodSet("raftq", "app=raftq"),
            self.mount,
            self.data,
            replace(FAST, **timings),
            copies=copies,
            server_names=[name],
            member=self.name,
        )

    async def obtain(self) -> None:
        await asyncio.wait_for(self.secret.obtain(), timeouts.CONDITION_S)

    def copy(self, values: dict[str, str]) -> None:
        for key, value in values.items():
            (self.data / f"raftq.{key}").write_text(value)

    def mounted(self, values: dict[str, str]) -> None:
        """Replace the mount in one step, as the kubelet does."""
        content = self.mount.with_name(f"content-{len([*self.mount.parent.iterdir()])}")
        content.mkdir()
        for key, value in values.items():
            (content / key).write_text(value)
        if not self.mount.is_symlink():
            self.mount.rmdir()
        (link := self.mount.with_name("link")).symlink_to(content)
        link.replace(self.mount)

    def read(self, key: str) -> str:
        return (self.copies / f"raftq.{key}").read_text()

    def is_trusted_by(self, ca: dict[str, str], name: str = NAME) -> bool:
        """Return whether a client with Python's strict default rules accepts this agent's certificate."""
        client, server = ssl.create_default_context(cadata=ca["ca.crt"]), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        identity = self.read("tls.pem").encode()  # `ssl` would open the file twice, while the agent may replace it
        load_pem(server, identity, identity)
        try:
            handshake_in_memory(server, client, name)
        except ssl.SSLError:
            return False
        return True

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
        fake.create_secret(SECRET)
        yield fake


@pytest.fixture
async def members(api: FakeKubeApi, tmp_path: Path) -> AsyncIterator[list[Member]]:
    members = [Member(api, tmp_path / f"raftq-{ordinal}") for ordinal in range(3)]
    yield members
    for member in members:
        await member.client.close()


@pytest.fixture
def member(members: list[Member]) -> Member:
    return members[0]


def written(api: FakeKubeApi) -> dict[str, str]:
    return {key: b64decode(value).decode() for key, value in api.secrets[SECRET].get("data", {}).items()}


def create_pod(api: FakeKubeApi, name: str, *, started: bool, uses_ca: bool = True) -> None:
    api.create(name, **({"term": 7} if started else {}))
    variables = [{"name": "RAFTQ_HTTP_TLS_CERT", "value": "/data/raftq.tls.pem"}] if uses_ca else []
    api.pods[name]["spec"] = {"containers": [{"name": "application"}, {"name": "agent", "env": variables}]}
    statuses = [{"name": "application", "started": True}, {"name": "agent", "started": started}]
    api.pods[name]["status"] = {"containerStatuses": statuses}


async def start_waiting(api: FakeKubeApi, member: Member) -> asyncio.Task[None]:
    task, before = asyncio.create_task(member.obtain()), len(api.requests)
    await api.until(lambda: len(api.requests) > before + 6 or task.done())
    assert not task.done()
    return task


async def test_members_that_start_at_once_share_one_ca(api: FakeKubeApi, members: list[Member]) -> None:
    for each in members:
        create_pod(api, each.name, started=False)
    await asyncio.gather(*(each.obtain() for each in members))
    assert all(each.is_trusted_by(written(api)) and not each.is_trusted_by(OTHER) for each in members)
    assert len({each.read("tls.pem") for each in members}) == 3


async def test_files_are_closed_to_other_users_and_do_not_expire(member: Member) -> None:
    await member.obtain()
    assert {file.stat().st_mode & 0o777 for file in member.data.iterdir()} == {0o660}
    identity = member.data / "raftq.tls.pem"
    assert HttpTls(identity, identity, member.data / "raftq.ca.crt", own_host=NAME).expiry.is_unlimited


@pytest.mark.parametrize("is_emptied", [False, True], ids=["helm upgrade", "helm upgrade --force"])
@pytest.mark.parametrize("replaced", [1, 2])
async def test_first_pods_of_an_upgrade_wait_for_nobody(
    api: FakeKubeApi, members: list[Member], is_emptied: bool, replaced: int
) -> None:
    api.create_secret(SECRET, **({} if is_emptied else TOKENS))
    for ordinal, each in enumerate(members):
        create_pod(api, each.name, started=ordinal >= replaced, uses_ca=ordinal < replaced)
        each.copy(TOKENS)
        (each.data / DATABASE_FILE).touch()
    await asyncio.gather(*(each.obtain() for each in members[:replaced]))
    assert written(api).items() > TOKENS.items()
    assert all(each.is_trusted_by(written(api)) for each in members[:replaced])


async def test_agent_does_not_wait_for_its_own_pod(api: FakeKubeApi, member: Member) -> None:
    api.create_secret(SECRET, **TOKENS)
    create_pod(api, member.name, started=True)
    await member.obtain()


@pytest.mark.parametrize(
    "kept", [(), ("secret", "token"), ("secret", "token", "ca.crt"), ("secret", "token", "ca.key")]
)
@pytest.mark.parametrize("has_tokens", [False, True], ids=["new volume", "volume without a CA"])
async def test_member_without_a_copy_leaves_the_ca_to_a_running_member(
    api: FakeKubeApi, members: list[Member], kept: tuple[str, ...], has_tokens: bool
) -> None:
    new, old, _ = members
    present = {key: (TOKENS | CA)[key] for key in kept}
    api.create_secret(SECRET, **present)
    create_pod(api, old.name, started=True)
    old.copy(TOKENS | CA)
    if has_tokens:
        new.copy(TOKENS)
        (new.data / DATABASE_FILE).touch()
    task = await start_waiting(api, new)
    assert written(api) == present
    with old.running():
        await task
    assert written(api) == TOKENS | CA
    assert new.is_trusted_by(CA)


async def test_new_volume_leaves_the_ca_to_a_member_that_starts_too(api: FakeKubeApi, members: list[Member]) -> None:
    new, old, _ = members
    api.create_secret(SECRET, **TOKENS)
    create_pod(api, old.name, started=False)
    old.copy(TOKENS | CA)
    task = await start_waiting(api, new)
    await old.obtain()
    await task
    assert written(api) == TOKENS | CA


@pytest.mark.parametrize(("started", "timing"), [(True, "write_back"), (False, "joint_start")])
async def test_ca_is_generated_if_nobody_restores_it_in_time(
    api: FakeKubeApi, member: Member, started: bool, timing: str
) -> None:
    api.create_secret(SECRET, **TOKENS)
    create_pod(api, "raftq-1", started=started)
    member.restart(**{timing: 0.05})
    await member.obtain()
    assert member.is_trusted_by(written(api))


async def test_outage_of_the_api_does_not_use_up_the_wait(
    api: FakeKubeApi, member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [0.0]
    monkeypatch.setattr("raftq_k8s.controllers.auth_secret.loop_time", lambda: now[0])
    api.create_secret(SECRET, **TOKENS)
    create_pod(api, "raftq-1", started=True)
    api.refuse = lambda request: 503
    task = await start_waiting(api, member)
    for refuse in (api.refuse, lambda request: None):
        now[0], api.refuse, before = 2 * LONG, refuse, len(api.requests)
        await api.until(lambda before=before: len(api.requests) > before + 6 or task.done())
    assert written(api) == TOKENS
    task.cancel()


@pytest.mark.parametrize("half", HALVES)
async def test_half_of_another_ca_is_not_completed(api: FakeKubeApi, member: Member, half: str) -> None:
    api.create_secret(SECRET, **{half: OTHER[half]})
    member.copy(TOKENS | CA)
    await member.obtain()
    assert written(api) == TOKENS | {half: OTHER[half]}
    assert member.is_trusted_by(CA)


def reissued(subject: x509.Name | None = None, *constraints: x509.ExtensionType) -> dict[str, str]:
    """Return the CA `OTHER` with another subject, or with further critical extensions."""
    other = certificates.load_authority(OTHER["ca.crt"].encode(), OTHER["ca.key"].encode())
    old = other.certificate
    name = subject or old.subject
    validity = (old.not_valid_before_utc, old.not_valid_after_utc)
    builder = x509.CertificateBuilder(name, name, old.public_key(), 1, *validity, list(old.extensions))
    for constraint in constraints:
        builder = builder.add_extension(constraint, critical=True)
    return OTHER | {"ca.crt": builder.sign(other.key, SHA256()).public_bytes(Encoding.PEM).decode()}


def with_damaged_prime() -> dict[str, str]:
    authority = make_ca("damaged", rsa_bits=2048)
    first, *body, last = authority.key_pem.decode().splitlines()
    prime = authority.key.private_numbers().p
    damaged = b64decode("".join(body)).replace(prime.to_bytes(128), (prime - 1).to_bytes(128))
    return in_secret(authority) | {"ca.key": f"{first}\n{encodebytes(damaged).decode()}{last}\n"}


UNUSABLE = {
    "short RSA key": in_secret(make_ca("short", rsa_bits=1024)),
    "damaged RSA key": with_damaged_prime(),
    "long subject": reissued(x509.Name([x509.NameAttribute(x509.NameOID.ORGANIZATIONAL_UNIT_NAME, "x" * 60)] * 300)),
    "name constraints": reissued(None, x509.NameConstraints([x509.DNSName("example.org")], None)),
    "cut second certificate": OTHER | {"ca.crt": OTHER["ca.crt"] + CA["ca.crt"][:-60]},
    "only the certificate": {"ca.crt": OTHER["ca.crt"]},
    "only the key": {"ca.key": OTHER["ca.key"]},
    "mismatch": {"ca.crt": CA["ca.crt"], "ca.key": OTHER["ca.key"]},
    "swapped": {"ca.crt": OTHER["ca.key"], "ca.key": OTHER["ca.crt"]},
    "cut key": OTHER | {"ca.key": OTHER["ca.key"][:-60]},
    "key as the certificate": OTHER | {"ca.crt": OTHER["ca.key"]},
    "no CA": dict.fromkeys(HALVES, generated_ca.identity(generated_ca.generate(), [NAME], b"").decode()),
}


@pytest.mark.parametrize("case", UNUSABLE)
async def test_first_start_waits_until_an_unusable_ca_is_deleted(
    api: FakeKubeApi, member: Member, case: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    api.create_secret(SECRET, **TOKENS, **UNUSABLE[case])
    task = await start_waiting(api, member)
    assert written(api) == TOKENS | UNUSABLE[case]
    assert [each["reason"] for each in api.events.values()] == ["UnusableCredentials"]
    assert len([each for each in caplog.records if each.levelno >= logging.WARNING]) == 1
    api.create_secret(SECRET, **TOKENS)
    await task
    assert member.is_trusted_by(written(api))
    keys = "".join([*UNUSABLE[case].values(), member.read("ca.key"), member.read("tls.pem")])
    assert not any(line in f"{caplog.text}{api.events}" for line in keys.splitlines() if len(line) > 40)


async def test_log_says_what_to_do_about_an_unusable_ca(
    member: Member, caplog: pytest.LogCaptureFixture, snapshot: Callable[..., None]
) -> None:
    member.copy(TOKENS | CA)
    member.mounted(TOKENS | UNUSABLE["mismatch"])
    await member.obtain()
    snapshot(logged(caplog, "controllers.auth_secret")[0])


@pytest.mark.parametrize("case", UNUSABLE)
async def test_unusable_ca_keeps_the_previous_one_and_does_not_hold_up_a_rotation(
    api: FakeKubeApi, member: Member, case: str
) -> None:
    member.mounted(TOKENS | CA)
    await member.obtain()
    changed = TOKENS | UNUSABLE[case] | {"token": "new"}
    api.create_secret(SECRET, **changed)
    member.mounted(changed)
    with member.running():
        await api.until(lambda: member.read("token") == "new")
    member.restart()
    await member.obtain()
    assert {key: member.read(key) for key in HALVES} == CA
    assert member.is_trusted_by(CA)


@pytest.mark.parametrize("new", [OTHER, in_secret(make_ca("company", rsa_bits=2048))], ids=["ECDSA", "RSA"])
async def test_ca_is_replaced_in_three_steps(api: FakeKubeApi, member: Member, new: dict[str, str]) -> None:
    both = {"ca.crt": CA["ca.crt"] + new["ca.crt"]}
    member.mounted(TOKENS | CA)
    await member.obtain()
    first = member.read("tls.pem")
    with member.running():
        member.mounted(TOKENS | CA | both)
        await api.until(lambda: member.read("ca.crt") == both["ca.crt"])
        assert member.read("tls.pem") == first
        member.mounted(TOKENS | new | both)
        await api.until(lambda: member.is_trusted_by(new))
        assert member.is_trusted_by(both)
        member.mounted(TOKENS | new)
        await api.until(lambda: member.read("ca.crt") == new["ca.crt"])
    assert api.requests == []


async def test_client_needs_only_the_root_of_an_intermediate_ca(member: Member) -> None:
    root = make_ca("root")
    higher = make_ca("higher", root, rsa_bits=2048)
    issuing = make_ca("issuing", higher)
    member.mounted(TOKENS | in_secret(issuing))
    await member.obtain()
    assert not member.is_trusted_by(in_secret(root))
    member.mounted(TOKENS | in_secret(issuing, root, make_ca("higher", root), higher))
    await member.obtain()
    assert member.is_trusted_by(in_secret(root))
    first = member.read("tls.pem")
    assert x509.load_pem_x509_certificates(first.encode())[1:] == [issuing.certificate, higher.certificate]
    await member.obtain()
    assert member.read("tls.pem") == first
    identity = member.data / "raftq.tls.pem"
    assert not HttpTls(identity, identity, member.data / "raftq.ca.crt", own_host=NAME).report().self_signed


@pytest.mark.parametrize(
    "values",
    [
        in_secret(make_ca("expired", years=(2020, 2021))),
        in_secret(make_ca("early", years=(2119, 2120))),
        CA | {"ca.crt": CA["ca.crt"].rstrip() + OTHER["ca.crt"]},
    ],
    ids=["expired", "not valid yet", "no line break"],
)
async def test_ca_that_only_clients_reject_is_reported_but_stops_no_agent(
    api: FakeKubeApi, member: Member, values: dict[str, str]
) -> None:
    api.create_secret(SECRET, **TOKENS, **values)
    member.mounted(TOKENS | values)
    await member.obtain()
    with member.running():
        await api.until(lambda: api.events)
    assert member.read("ca.crt") == values["ca.crt"]


@pytest.mark.parametrize("present", [TOKENS, TOKENS | UNUSABLE["mismatch"]], ids=["deleted", "unusable"])
async def test_removed_member_does_not_bring_back_a_replaced_ca(
    api: FakeKubeApi, member: Member, present: dict[str, str]
) -> None:
    api.create_secret(SECRET, **present)
    member.copy(TOKENS | CA)
    (member.data / FENCED_FILE).touch()
    task = await start_waiting(api, member)
    assert written(api) == present
    api.create_secret(SECRET, **TOKENS, **OTHER)
    await task
    assert member.is_trusted_by(OTHER)


async def test_restart_without_the_api_keeps_the_certificate(api: FakeKubeApi, member: Member) -> None:
    await member.obtain()
    before = member.read("tls.pem")
    api.refuse = lambda request: 503
    member.restart()
    await member.obtain()
    assert member.read("tls.pem") == before


async def test_volume_in_another_namespace_keeps_the_ca_and_gets_the_new_name(api: FakeKubeApi, member: Member) -> None:
    await member.obtain()
    before = written(api)
    api.create_secret(SECRET)
    member.restart("raftq.other.svc")
    await member.obtain()
    assert written(api) == before
    assert member.is_trusted_by(before, "raftq.other.svc")
    assert not member.is_trusted_by(before)


@pytest.mark.parametrize(
    ("current", "left"),
    [(CA, set()), (OTHER, {"raftq.ca.crt.replaced", "raftq.ca.key.replaced"})],
    ids=["same", "other"],
)
async def test_keys_leave_the_volume_if_the_copies_belong_elsewhere(
    api: FakeKubeApi, member: Member, current: dict[str, str], left: set[str]
) -> None:
    member.mounted(TOKENS | CA)
    await member.obtain()
    api.create_secret(SECRET, **TOKENS, **current)
    member.mounted(TOKENS | current)
    member.restart(copies=member.data.with_name("memory"))
    await member.obtain()
    with member.running():
        await api.until(lambda: {file.name for file in member.data.iterdir()} == left)
    assert member.is_trusted_by(current)


@pytest.mark.parametrize("has_reserve", [True, False])
async def test_full_volume_gives_its_reserve_to_the_new_files(
    member: Member, monkeypatch: pytest.MonkeyPatch, has_reserve: bool
) -> None:
    def write(file: Path, content: bytes) -> None:
        if not has_reserve or (member.data / RESERVE_FILE).exists():
            raise OSError(errno.ENOSPC, "No space left on device")
        replace_file(file, content)

    monkeypatch.setattr(auth_copies, "replace_file", write)
    member.copy(TOKENS)
    if has_reserve:
        (member.data / RESERVE_FILE).write_bytes(b"0")
        await member.obtain()
    else:
        with pytest.raises(VolumeUnusable):
            await member.obtain()
    assert (member.data / "raftq.tls.pem").exists() == has_reserve
