"""The manual's steps turn TLS off and on again, beside clients in other pods that send the API token."""

import pytest

from tests.soak.checked_clients import CheckedClients
from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, CommandFailed, Image
from tests.support.cluster.raftq_release import BY_LABEL, NAME, Release, namespace
from tests.support.cluster.tls_release import HardenedRelease
from tests.support.cluster.untuned_client import UntunedClient
from tests.support.cluster.web_example import PORT, WebExample

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

ACCEPT_PLAIN_TOKENS, WITHOUT_TLS = "--set=tls.only=false", "--set=tls.enabled=false"


@pytest.mark.parametrize("reads_need_token", [False, True])
def test_turning_tls_off_and_on_fails_no_request(
    access: Access, image: Image, reads_need_token: bool, figures: list[str]
) -> None:
    """With `auth.reads`, the members' proxies are such clients too."""
    kind = HardenedRelease if reads_need_token else Release
    with namespace("turning-tls") as name, kind(access, name) as release:
        WebExample(release, image, f"--set=auth.reads={str(reads_need_token).lower()}")
        release.wait_settled()
        secure, route = release.client_access, f"new {BY_LABEL}:{PORT}"
        visitor = UntunedClient(release, image, "client", [route])

        def plain_status() -> int:
            return access.ask(release.services[NAME], "GET", "/v1/data", timeout_s=10, token=release.token).status

        assert plain_status() == 403
        with CheckedClients(release, pause_s=0.1) as clients:

            def apply(*values: str) -> None:
                release.upgrade(image, *values)
                release.wait_rolled_out()
                clients.wait_continued()

            apply(ACCEPT_PLAIN_TOKENS)
            clients.access = access
            clients.wait_continued()
            apply(ACCEPT_PLAIN_TOKENS, WITHOUT_TLS)

            with pytest.raises(CommandFailed, match="only: false"):
                release.upgrade(image)
            apply(ACCEPT_PLAIN_TOKENS)
            clients.access = secure
            clients.wait_continued()
            apply()
        assert plain_status() == 403
        clients.assert_correct()
        figures.append(f"TLS off and on, auth.reads={reads_need_token}: {clients}")
        assert not clients.unanswered
        assert visitor.answered_at(route)
        assert visitor.failures(route) == 0
