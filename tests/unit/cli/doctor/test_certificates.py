"""`raftq doctor` reports the expiry of the certificates that the agents have loaded."""

from types import SimpleNamespace

import pytest

from raftq_k8s.api.parts import AgentParts
from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.certificates import check_expiry
from raftq_k8s.util.certificate_expiry import NO_EXPIRY, CertificateExpiry
from tests.support.cli.cluster_views import cluster

OLD = CertificateExpiry(expires_at=200, warn_at=100)
RENEWED = CertificateExpiry(expires_at=900, warn_at=800)


@pytest.mark.parametrize("name", ["http", "members"])
@pytest.mark.parametrize(("now_s", "state"), [(99, Severity.OK), (100, Severity.WARNING), (200, Severity.ERROR)])
def test_members_that_still_have_the_old_certificate_are_named(name, now_s, state):
    loaded = {number: {"certificates": {name: each}} for number, each in enumerate((OLD, RENEWED, OLD))}
    found = [(each.found.partition(":")[0], each.state) for each in check_expiry(cluster(by_member=loaded), now_s)]
    assert found == [("raftq-0, raftq-2", state), ("raftq-1", Severity.OK)]


@pytest.mark.parametrize("name", ["http", "members"])
@pytest.mark.parametrize("starts", [(50, 0), (0, 50)], ids=["certificate", "CA"])
@pytest.mark.parametrize(("now_s", "state"), [(49, Severity.ERROR), (50, Severity.OK)])
def test_chain_that_is_not_valid_yet_is_an_error(name, starts, now_s, state):
    loaded = {0: {"certificates": {name: CertificateExpiry.of_chain([(start, 900) for start in starts])}}}
    assert [each.state for each in check_expiry(cluster(by_member=loaded), now_s)] == [state]


@pytest.mark.parametrize(("start", "reported"), [(0, set()), (1e11, {"http"})])
def test_agent_reports_a_certificate_without_expiry_only_until_it_is_valid(start, reported):
    tls = SimpleNamespace(expiry=CertificateExpiry.of_chain([(start, NO_EXPIRY.timestamp())]))
    assert AgentParts(http_tls=tls).certificates().keys() == reported


def test_certificate_that_ends_in_the_year_9999_gets_no_duration():
    loaded = {0: {"certificates": {"http": CertificateExpiry.of_chain([(0, NO_EXPIRY.timestamp())])}}}
    early, late = (list(check_expiry(cluster(by_member=loaded), now_s)) for now_s in (0, 1e10))
    assert early == late
    assert [each.state for each in early] == [Severity.OK]


def test_cluster_without_tls_has_no_finding():
    assert list(check_expiry(cluster(), 0)) == []
