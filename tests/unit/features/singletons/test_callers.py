"""Which bearer tokens are taken for service account tokens."""

from unittest.mock import AsyncMock

import pytest
from aiohttp.test_utils import make_mocked_request

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.features.singletons.callers import Callers

API_TOKEN = "prod.team-a.0123456789abcdef0123456789abcdef"


@pytest.mark.parametrize(("token", "is_of_a_pod"), [(API_TOKEN, False), ("header.claims.signature", True)])
async def test_token_with_two_dots_is_of_a_pod_unless_it_is_an_api_token(tmp_path, token, is_of_a_pod):
    (tmp_path / "token").write_text(API_TOKEN)
    pod_tokens = AsyncMock()
    callers = Callers(Authorizer("127.0.0.1", tmp_path / "token"), pod_tokens)
    request = make_mocked_request("POST", "/", {"Authorization": f"Bearer {token}", "Host": "localhost"})
    await callers.identify(request, "shop", "orders-a", "")
    assert pod_tokens.verify.called is is_of_a_pod
