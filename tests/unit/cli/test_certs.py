"""Agents accept the certificates of `raftq certs`."""

import json
import ssl
import stat

import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.raft.types import MemberId
from raftq_k8s.transport.authentication import PeerTls, ServiceZone, TlsFiles
from raftq_k8s.util.tls_files import handshake_in_memory
from tests.support.authorities import make_ca


def files(folder):
    return TlsFiles(folder / "tls.crt", folder / "tls.key", folder / "ca.crt")


def test_agent_accepts_its_certificate(tmp_path, capsys):
    assert run(["certs", str(tmp_path / "pki"), "raftq-0", "raftq-1", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["members"] == [str(tmp_path / "pki" / name) for name in ("raftq-0", "raftq-1")]
    for name in ("raftq-0", "raftq-1"):
        assert PeerTls(files(tmp_path / "pki" / name), MemberId(name), ServiceZone())


def test_all_pods_can_share_a_certificate(tmp_path):
    assert run(["certs", str(tmp_path), "--service", "raftq-headless", "--namespace", "here"]) == 0
    for name in ("raftq-0", "raftq-63"):
        assert PeerTls(files(tmp_path / "all-pods"), MemberId(name), ServiceZone("raftq-headless", "here"))


def test_second_run_renews_members_and_keeps_the_authority(tmp_path):
    run(["certs", str(tmp_path), "raftq-0"])
    authority, member = ((tmp_path / name).read_bytes() for name in ("ca.crt", "raftq-0/tls.crt"))
    run(["certs", str(tmp_path), "raftq-0"])
    assert (tmp_path / "ca.crt").read_bytes() == authority
    assert (tmp_path / "raftq-0/tls.crt").read_bytes() != member


def test_intermediate_rsa_authority_issues_certificates_that_its_root_verifies(tmp_path):
    root = make_ca("root")
    issuing = make_ca("issuing", root, rsa_bits=2048)
    (tmp_path / "ca.crt").write_bytes(issuing.certificate_pem)
    (tmp_path / "ca.key").write_bytes(issuing.key_pem)
    assert run(["certs", str(tmp_path), "raftq-0"]) == 0
    issued = files(tmp_path / "raftq-0")
    assert PeerTls(issued, MemberId("raftq-0"), ServiceZone())
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "raftq-0/tls.crt", tmp_path / "raftq-0/tls.key")
    handshake_in_memory(server, ssl.create_default_context(cadata=root.certificate_pem.decode()), "raftq-0")


def test_keys_are_readable_by_owner_only(tmp_path):
    run(["certs", str(tmp_path), "raftq-0"])
    for key in ("ca.key", "raftq-0/tls.key"):
        assert stat.S_IMODE((tmp_path / key).stat().st_mode) == 0o600


def test_output_shows_how_to_use_the_files(tmp_path, capsys):
    run(["certs", str(tmp_path), "raftq-0"])
    output = capsys.readouterr().out
    assert f"raftq agent --tls-cert {tmp_path}/raftq-0/tls.crt --tls-key" in output


@pytest.mark.parametrize(
    ("members", "named"), [([], "--service"), (["raftq-0", "../raftq-0"], "'../raftq-0'")], ids=["no members", "path"]
)
def test_invalid_name_is_rejected_before_anything_is_created(tmp_path, capsys, members, named):
    assert run(["certs", str(tmp_path), *members]) == 2
    output = capsys.readouterr().err
    assert named in output
    assert output.count("\n") == 1
    assert list(tmp_path.iterdir()) == []


def test_damaged_authority_is_not_replaced(tmp_path, capsys):
    run(["certs", str(tmp_path), "raftq-0"])
    (tmp_path / "ca.key").write_text("no key")
    assert run(["certs", str(tmp_path), "raftq-1"]) == 1
    assert "ca.key" in capsys.readouterr().err
    assert (tmp_path / "ca.key").read_text() == "no key"


def test_http_certificate_passes_strict_verification_for_all_names_of_the_helm_release(tmp_path):
    options = ["--http-api", " Shop-Raftq", "--namespace", "here", "--cluster-domain", "corp.example."]
    assert run(["certs", str(tmp_path), *options, "--dns-name", "raftq.example.com"]) == 0
    folder = tmp_path / "http-api"
    assert sorted(each.name for each in folder.iterdir()) == ["ca.crt", "tls.crt", "tls.key"]
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    client = ssl.create_default_context(cafile=folder / "ca.crt")
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    zones = ("", ".here", ".here.svc", ".here.svc.corp.example")
    names = [f"shop-raftq{kind}{zone}" for kind in ("", "-leader", "-leader-direct", "-followers") for zone in zones]
    names += [f"shop-raftq-2.shop-raftq-headless{zone}" for zone in zones[2:]]
    for name in (*names, "localhost", "raftq.example.com"):
        assert handshake_in_memory(server, client, name)[1].getpeercert()
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake_in_memory(server, client, "shop-raftq.there.svc")


@pytest.mark.parametrize(
    ("options", "named"),
    [
        (["--http-api", "raftq"], "--namespace"),
        (["--http-api", "raftq.here", "--namespace", "here"], "'raftq.here'"),
        (["--http-api", "raftq", "--namespace", "here", "--dns-name", "https://a"], "'https://a'"),
        (["--http-api", "raftq", "--namespace", "here", "raftq-0"], "member names"),
        (["raftq-0", "--dns-name", "a"], "--http-api"),
    ],
)
def test_invalid_options_for_the_http_certificate_create_nothing(tmp_path, capsys, options, named):
    assert run(["certs", str(tmp_path), *options]) == 2
    assert named in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_global_namespace_is_answered_with_the_right_position(tmp_path, capsys):
    assert run(["--namespace", "raftq", "certs", str(tmp_path), "--http-api", "raftq"]) == 2
    assert "--namespace after certs" in capsys.readouterr().err


def test_one_day_is_singular(tmp_path, capsys):
    assert run(["certs", str(tmp_path), "raftq-0", "--days", "1"]) == 0
    assert "valid for 1 day\n" in capsys.readouterr().out
