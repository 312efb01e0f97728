"""What an agent finds out about its own certificate chain, on both ports."""

import time

import msgspec
import pytest

from raftq_k8s.agent.certificate_log import CertificateLog
from raftq_k8s.api.tls import HttpTls
from raftq_k8s.cli.remote.release_tls import ReleaseTls
from raftq_k8s.transport.authentication import PeerTls, ServiceZone
from tests.support.certificate_shapes import ACCEPTED, NAME, ROOT, SHAPES, Issued, leaf, write_secret


def http_api(files):
    return HttpTls(*files, own_host=NAME)


def member(files):
    return PeerTls(files, NAME, ServiceZone())


BOTH_PORTS = pytest.mark.parametrize("load", [http_api, member])


@BOTH_PORTS
@pytest.mark.parametrize("shape", ACCEPTED)
def test_agent_starts_and_warns_only_of_a_certificate_that_is_its_own_ca(load, shape, tmp_path, caplog):
    load(write_secret(tmp_path, *SHAPES[shape]))
    assert [record.levelname for record in caplog.records] == (["WARNING"] if shape == "self-signed" else [])


@pytest.mark.parametrize("shape", ["intermediate in ca.crt", "self-signed"])
def test_cli_learns_whether_the_certificate_is_its_own_ca(shape, tmp_path):
    response = msgspec.json.encode(http_api(write_secret(tmp_path, *SHAPES[shape])).report())
    assert msgspec.json.decode(response, type=ReleaseTls).self_signed == (shape == "self-signed")


@BOTH_PORTS
@pytest.mark.parametrize("days", [(2, 90, 90), (90, 2, 90), (90, 90, 2)], ids=["root", "intermediate", "own"])
def test_expiry_is_the_earliest_in_the_chain(load, days, tmp_path):
    root = Issued("root", days=days[0], may_sign=None)
    intermediate = Issued("intermediate", root, days=days[1])
    own = leaf(intermediate, days=days[2])
    first = (root, intermediate, own)[days.index(2)]
    assert load(write_secret(tmp_path, [own, intermediate], [root])).expiry.expires_at == first.expires_at


@BOTH_PORTS
def test_expiry_ignores_unrelated_cas(load, tmp_path):
    own, unrelated = leaf(ROOT), Issued("root", days=1)
    assert load(write_secret(tmp_path, [own, unrelated], [unrelated, ROOT])).expiry.expires_at == own.expires_at


@BOTH_PORTS
@pytest.mark.parametrize("order", [1, -1])
def test_expiry_ignores_the_expired_certificate_of_a_renewed_ca(load, order, tmp_path):
    own, bundle = leaf(ROOT), [Issued("root", days=-1, key=ROOT.key), ROOT]
    assert load(write_secret(tmp_path, [own], bundle[::order])).expiry.expires_at == own.expires_at


def test_http_api_starts_with_an_expired_ca_and_reports_it(tmp_path, caplog):
    presented, trusted = SHAPES["expired intermediate in ca.crt"]
    tls = http_api(write_secret(tmp_path, presented, trusted))
    assert tls.expiry.expires_at == trusted[0].expires_at
    CertificateLog(lambda: {"http": tls.expiry}).check(time.time())
    assert [record.levelname for record in caplog.records] == ["ERROR"]


@BOTH_PORTS
def test_chain_with_an_expired_ca_does_not_replace_a_valid_one(load, tmp_path):
    own = leaf(ROOT, days=10)
    tls = load(write_secret(tmp_path, [own], [ROOT]))
    write_secret(tmp_path, *SHAPES["expired intermediate in tls.crt"])
    assert tls.expiry.expires_at == own.expires_at
