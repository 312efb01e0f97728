"""Tests of which service account tokens identify a pod, with a fake Kubernetes API."""

import asyncio
import time
import warnings
from types import SimpleNamespace
from unittest.mock import Mock

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from raftq_k8s.features.singletons.tokens import pod_tokens, signing_keys
from raftq_k8s.features.singletons.tokens.pod_tokens import InvalidPodToken, PodIdentity, PodTokens
from raftq_k8s.features.singletons.tokens.signing_keys import KEYS_FILE, SigningKeys
from raftq_k8s.features.singletons.tokens.token_reviews import TokenReviews
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeUnreachable
from tests.support.kube.signed_tokens import CURVE, RSA, public, signed
from tests.support.waiting import until

OTHER = rsa.generate_private_key(65537, 2048)
ORDERS = PodIdentity("shop", "orders-a", "uid-a")


@pytest.fixture
async def start(api, tmp_path):
    """Return a function that starts `PodTokens` on the same volume, and waits until the volume has the keys."""
    api.token_keys = [public(RSA, "rsa"), public(CURVE, "curve")]
    client, running = KubeClient(KubeClientConfig(api.url, "test")), []

    async def start(review=False):
        keys, reviews = SigningKeys(client, tmp_path), TokenReviews(client) if review else None
        running.extend(asyncio.create_task(each.run()) for each in (keys, reviews) if each is not None)
        await until((tmp_path / KEYS_FILE).exists)
        return PodTokens(keys, reviews)

    yield start
    for task in running:
        task.cancel()
    await asyncio.wait(running)
    await client.close()


@pytest.fixture
async def tokens(start):
    return await start()


@pytest.fixture
def decode(monkeypatch):
    """Count the checks of signatures."""
    monkeypatch.setattr(jwt, "decode", Mock(wraps=jwt.decode))
    return jwt.decode


async def test_token_names_the_pod(tokens):
    expected = PodIdentity("shop", "orders-a", "uid-a")
    assert await tokens.verify(signed()) == expected
    assert await tokens.verify(signed(CURVE, "curve", "ES256")) == expected


@pytest.mark.parametrize("token", [signed(), signed(CURVE, "curve", "ES256")], ids=["RSA", "elliptic curve"])
async def test_verification_uses_nothing_that_pyjwt_3_removes(tokens, token):
    with warnings.catch_warnings(action="error", category=jwt.warnings.RemovedInPyjwt3Warning):
        assert await tokens.verify(token) == ORDERS


@pytest.mark.parametrize(
    ("token", "reason"),
    [
        (signed(aud=["https://kubernetes.default.svc"]), r"serviceAccountToken\.audience set to raftq"),
        (signed(aud=None), "aud"),
        (signed(exp=time.time() - 60), "expirationSeconds to 86400"),
        (signed(exp=None), "exp"),
        (signed(OTHER), "ignature"),
        (signed(**{"kubernetes.io": None}), "Expected `object`"),
        (jwt.encode({"aud": "raftq", "exp": time.time() + 86_400}, "x" * 32, "HS256", {"kid": "rsa"}), "alg"),
        ("no.valid.token", "Invalid"),
        (signed(CURVE, "rsa", "ES256"), "."),
        ("no.valid.\udcff", "ASCII"),
    ],
    ids=[
        "audience",
        "no audience",
        "expired",
        "no expiry",
        "signature",
        "no claims",
        "algorithm",
        "malformed",
        "algorithm of another key",
        "not text",
    ],
)
async def test_other_tokens_are_refused_with_the_reason(tokens, token, reason):
    with pytest.raises(InvalidPodToken, match=reason):
        await tokens.verify(token)


@pytest.mark.parametrize(
    "token", [signed(OTHER, "other"), signed(**{"kubernetes.io": {"namespace": "shop"}})], ids=["unknown key", "no pod"]
)
async def test_token_of_another_cluster_or_without_a_pod_is_refused(tokens, token, snapshot):
    with pytest.raises(InvalidPodToken) as raised:
        await tokens.verify(token)
    snapshot(str(raised.value))


async def test_token_without_a_pod_names_its_namespace(tokens):
    assert await tokens.verify_namespace(signed(**{"kubernetes.io": {"namespace": "mail"}})) == "mail"
    assert await tokens.verify_namespace(signed()) == "shop"
    with pytest.raises(InvalidPodToken):
        await tokens.verify_namespace(signed(OTHER))


async def test_known_keys_remain_while_the_api_is_away(api, tokens):
    api.refuse = lambda request: 503
    with pytest.raises(KubeUnreachable):
        await tokens._keys.reconcile()
    assert await tokens.verify(signed()) == ORDERS


async def test_agent_that_restarts_while_the_api_is_away_verifies_tokens(api, start):
    await start()
    api.refuse = lambda request: 503
    assert await (await start()).verify(signed()) == ORDERS


async def test_each_key_is_parsed_once_and_each_token_is_checked_once(tokens, decode, monkeypatch):
    monkeypatch.setattr(jwt.PyJWK, "from_dict", Mock(wraps=jwt.PyJWK.from_dict))
    for token in 3 * [signed(jti="a"), signed(jti="b")]:
        assert await tokens.verify(token) == ORDERS
    assert (jwt.PyJWK.from_dict.call_count, decode.call_count) == (1, 2)


async def test_full_cache_drops_the_least_recently_used_token(tokens, decode, monkeypatch):
    monkeypatch.setattr(pod_tokens, "_MAX_VERIFIED", 2)
    a, b, c = (signed(jti=name) for name in "abc")
    for token in (a, b, a, c, a, b):
        await tokens.verify(token)
    assert [call.args[0] for call in decode.call_args_list] == [a, b, c, b]


async def test_cached_token_expires(tokens, decode, monkeypatch):
    token = signed(exp=time.time() + 600)
    await tokens.verify(token)
    monkeypatch.setattr(pod_tokens, "time", SimpleNamespace(time=lambda: time.time() + 631))
    decode.side_effect = jwt.ExpiredSignatureError
    with pytest.raises(InvalidPodToken):
        await tokens.verify(token)


async def test_cached_token_is_refused_once_its_key_is_removed(api, tokens):
    token = signed()
    await tokens.verify(token)
    api.token_keys = [public(CURVE, "curve")]
    await tokens._keys.reconcile()
    with pytest.raises(InvalidPodToken):
        await tokens.verify(token)


async def test_token_is_checked_only_once_more_after_the_keys_have_changed(api, tokens, decode):
    token = signed()
    await tokens.verify(token)
    api.token_keys = [public(RSA, "rsa")]
    await tokens._keys.reconcile()
    for _ in range(3):
        await tokens.verify(token)
    assert decode.call_count == 2


async def test_token_with_an_unknown_key_makes_the_agent_fetch_the_keys(api, start, monkeypatch):
    """Otherwise, new pods would be refused for up to an hour after Kubernetes has got a new signing key."""
    monkeypatch.setattr(signing_keys, "_MIN_REFRESH_S", 0.0)
    tokens, token = await start(), signed(OTHER, "new")
    api.token_keys = [public(OTHER, "new")]

    async def is_accepted():
        return await asyncio.gather(tokens.verify(token), return_exceptions=True) == [ORDERS]

    await until(is_accepted)


async def test_token_of_a_deleted_pod_is_refused_only_with_reviews(api, start):
    plain, reviewing = await start(), await start(review=True)
    deleted, living = signed(jti="deleted"), signed(jti="living")
    api.revoked.add(deleted)
    assert await plain.verify(deleted) == ORDERS
    assert api.reviewed == []

    async def is_refused():
        return isinstance((await asyncio.gather(reviewing.verify(deleted), return_exceptions=True))[0], InvalidPodToken)

    await until(is_refused)
    with pytest.raises(InvalidPodToken):
        await reviewing.verify_namespace(deleted)
    assert await reviewing.verify(living) == ORDERS


async def test_token_with_an_invalid_signature_is_not_reviewed(api, start):
    tokens, valid = await start(review=True), signed(jti="valid")
    with pytest.raises(InvalidPodToken):
        await tokens.verify(signed(OTHER))
    await tokens.verify(valid)
    await until(lambda: api.reviewed)
    assert api.reviewed == [valid]
