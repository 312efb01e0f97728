"""`raftq report` redacts secrets before it writes anything."""

import io
import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.cli.report import collect, find_secrets, pack, without_secrets


@pytest.mark.parametrize(
    ("text", "rest"),
    [
        ("cannot reach https://hooks.example.org/T1/open-sesame: refused", "https://hooks.example.org/[removed]"),
        ("cannot reach http://me:open-sesame@10.0.0.1:80", "cannot reach http://10.0.0.1:80"),
        ("Authorization: Bearer open-sesame", "Bearer [removed]"),
        ("postgres://me:1@open-sesame@db:5432 is away", "postgres://db:5432 is away"),
        ("S3://me:open-sesame@bucket", "S3://bucket"),
        ('{"password": "open-sesame", "port": 80}', '"port": 80}'),
        ('{"password": "1, open-sesame; 2", "port": 80}', '"port": 80}'),
        (r'"reason": "{\"secret\": \"1 open-sesame\", \"port\": 80}"', r', \"port\": 80}"'),
        ("AWS_SECRET_ACCESS_KEY=open-sesame", "AWS_SECRET_ACCESS_KEY="),
        ("db?user=me&password=open-sesame&port=80", "&port=80"),
        ("PUT /v1/data/open-sesame failed", "PUT /v1/data/[removed] failed"),
        ("GET /v1/data?prefix=open-sesame failed", " failed"),
        ("-----BEGIN PRIVATE KEY-----\nopen-sesame\n-----END PRIVATE KEY-----\nnext", "\nnext"),
    ],
)
def test_secrets_are_known_by_their_form(text: str, rest: str) -> None:
    left = without_secrets(text, ())
    assert "open-sesame" not in left
    assert rest in left


@pytest.mark.parametrize(
    "text",
    [
        "10:31:04.512 INFO    raftq-0 term 3 leader · raftq-1 is leader in term 4",
        '"token_file": "/data/raftq.token", "http_address": "10.0.0.1:7480"',
        'raftq_http_problems_total{kind="invalid-token"} 3.0',
    ],
)
def test_harmless_lines_stay(text: str) -> None:
    assert without_secrets(text, ()) == text


def test_known_secrets_are_removed_from_every_file() -> None:
    packed = pack("report", {"a.txt": "x open-sesame y", "members/raftq-0/log.txt": "open-sesame"}, {"open-sesame"})
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        texts = {name: archive.extractfile(name).read() for name in archive.getnames()}
    assert texts == {"report/a.txt": b"x [removed] y\n", "report/members/raftq-0/log.txt": b"[removed]\n"}


def test_secret_that_begins_with_another_is_removed_whole() -> None:
    assert without_secrets("x sesame-new y", ["sesame", "sesame-new"]) == "x [removed] y"


def test_key_of_another_is_removed_beside_the_own_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    key = "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n"
    (tmp_path / "tls.key").write_text(key.format("my-own-key"))
    monkeypatch.setenv("RAFTQ_TLS_KEY", str(tmp_path / "tls.key"))
    left = without_secrets(key.format("open-sesame") + "my-own-key", find_secrets(None))
    assert left == "[removed]\n[removed]"


@pytest.mark.parametrize("setting", ["READ_TOKEN_FILE", "ADMIN_TOKEN_FILE", "METRICS_TOKEN_FILE", "HTTP_TLS_KEY"])
def test_secrets_of_a_hardened_agent_are_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setting: str) -> None:
    (tmp_path / "file").write_text("open-sesame\n")
    monkeypatch.setenv(f"RAFTQ_{setting}", str(tmp_path / "file"))
    assert without_secrets("x open-sesame y", find_secrets(None)) == "x [removed] y"
    monkeypatch.setenv("RAFTQ_MISSPELLED", "1")
    assert without_secrets("x open-sesame y", find_secrets(None)) == "x [removed] y"


@pytest.mark.parametrize("prefix", ["raftq.", ""], ids=["generated", "own Secret"])
def test_read_token_is_removed_by_default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, prefix: str) -> None:
    (tmp_path / f"{prefix}read-token").write_text("open-sesame\n")
    monkeypatch.setenv("RAFTQ_TOKEN_FILE", str(tmp_path / f"{prefix}token"))
    assert without_secrets("x open-sesame y", find_secrets(None)) == "x [removed] y"


def test_key_of_the_generated_ca_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "raftq.ca.key").write_text("open-sesame\n")
    monkeypatch.setenv("RAFTQ_HTTP_TLS_KEY", str(tmp_path / "raftq.tls.pem"))
    assert without_secrets("x open-sesame y", find_secrets(None)) == "x [removed] y"


def test_token_of_short_words_is_removed(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("open the door\n")
    assert without_secrets("x open the door y", find_secrets(tmp_path / "token")) == "x [removed] y"


def test_service_account_token_is_removed() -> None:
    assert without_secrets("x eyJhbGciOiJSUzI1NiJ9.eyJhdWQiOiJyYWZ0cSJ9.c2ln-_ y", []) == "x [removed] y"


@pytest.mark.slow
async def test_server_that_does_not_respond_is_named_without_its_password(
    monkeypatch: pytest.MonkeyPatch, closed_address: str
) -> None:
    monkeypatch.setattr("raftq_k8s.cli.report._TIMEOUT_S", 0.2)
    files = await collect([f"http://me:open-sesame@{closed_address}"], None)
    assert f"\n  {closed_address}: " in files["README.txt"]


@pytest.mark.slow
def test_report_without_any_member_says_so(
    tmp_path: Path, closed_address: str, capsys: pytest.CaptureFixture[str], snapshot: Callable[..., None]
) -> None:
    file = tmp_path / "report.tar.gz"
    assert run(["report", str(file), "--server", f"http://{closed_address}"]) == 3
    snapshot(capsys.readouterr().err, {str(file): "FILE"})
    with tarfile.open(file) as archive:
        texts = {Path(name).name: archive.extractfile(name).read().decode() for name in archive.getnames()}
    assert texts.keys() == {"README.txt", "doctor.txt"}
    assert "status.txt" not in texts["README.txt"]
