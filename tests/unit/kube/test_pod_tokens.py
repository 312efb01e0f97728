"""Which tokens prove that a pod asks. They are signed here as the Kubernetes API signs them."""

import asyncio
import time
from types import SimpleNamespace

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from raftq_k8s.kube.client import KubeUnreachable
from raftq_k8s.kube.pod_tokens import InvalidPodToken, PodIdentity, PodTokens

POD = {"namespace": "shop", "pod": {"name": "orders-a", "uid": "uid-a"}, "serviceaccount": {"name": "default"}}
RSA = rsa.generate_private_key(65537, 2048)
CURVE = ec.generate_private_key(ec.SECP256R1())
OTHER = rsa.generate_private_key(65537, 2048)


def public(key, key_id):
    algorithm = jwt.algorithms.RSAAlgorithm if isinstance(key, rsa.RSAPrivateKey) else jwt.algorithms.ECAlgorithm
    return {**algorithm.to_jwk(key.public_key(), as_dict=True), "kid": key_id}


def signed(key=RSA, key_id="rsa", algorithm="RS256", **claims):
    wanted = {"aud": ["raftq"], "exp": time.time() + 86_400, "kubernetes.io": POD, **claims}
    return jwt.encode({name: claim for name, claim in wanted.items() if claim}, key, algorithm, {"kid": key_id})


@pytest.fixture
async def tokens():
    """After they have read the keys once."""
    has_read = asyncio.Event()

    async def get_token_keys():
        has_read.set()
        return public(RSA, "rsa"), public(CURVE, "curve")

    tokens = PodTokens(SimpleNamespace(get_token_keys=get_token_keys))
    running = asyncio.create_task(tokens.run())
    await has_read.wait()
    await asyncio.sleep(0)
    yield tokens
    running.cancel()


async def test_token_names_the_pod(tokens):
    expected = PodIdentity("shop", "orders-a", "uid-a")
    assert await tokens.verify(signed()) == expected
    assert await tokens.verify(signed(CURVE, "curve", "ES256")) == expected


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
    ],
    ids=["audience", "no audience", "expired", "no expiry", "signature", "no claims", "algorithm", "malformed"],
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


async def test_known_keys_remain_while_the_api_is_away(tokens):
    async def get_token_keys():
        raise KubeUnreachable("away")

    tokens._client = SimpleNamespace(get_token_keys=get_token_keys)
    tokens._loop.wake()
    assert await tokens.verify(signed()) == PodIdentity("shop", "orders-a", "uid-a")
