"""Authenticates pods by their projected service account tokens. A token must have the audience `raftq`.

The kubelet mounts such a token in the pod. The agent verifies it locally, with the public keys of the Kubernetes API
(`signing_keys.py`). Verification therefore keeps working during an API outage. Each candidate sends its token every few
seconds, even if it is refused, so verified tokens are cached until they expire or the keys change.

By default, a token is accepted until it expires. With the setting `pod_token_review`, the agent also asks the
Kubernetes API whether the token's pod still exists (`token_reviews.py`).
"""

import asyncio
import time
from collections import OrderedDict
from hashlib import sha256
from importlib import import_module
from typing import Any, Final, NamedTuple

import msgspec

from raftq_k8s.features.singletons.tokens.signing_keys import SigningKeys
from raftq_k8s.features.singletons.tokens.token_reviews import AUDIENCE, TokenReviews

_CLOCK_DIFFERENCE_S: Final = 30
_ALGORITHMS: Final = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512"]
_MAX_VERIFIED: Final = 10_000


class InvalidPodToken(Exception):
    """A pod's service account token was rejected. The message gives the reason."""


class PodIdentity(msgspec.Struct, frozen=True):
    namespace: str
    name: str
    uid: str


class _Pod(msgspec.Struct, frozen=True):
    name: str
    uid: str


class _Claims(msgspec.Struct, frozen=True):
    namespace: str
    pod: _Pod | None = None


class _Verified(NamedTuple):
    claims: _Claims
    expires_at: float
    """The token's expiry, in seconds since the epoch."""


class PodTokens:
    def __init__(self, keys: SigningKeys, reviews: TokenReviews | None) -> None:
        """Prepare to verify tokens with `keys`. If `reviews` is `None`, a valid signature is sufficient."""
        self._keys = keys
        self._reviews = reviews
        self._library: Any = None
        """The PyJWT module. It is imported on first use, because it is slow to load and most agents never need it."""
        self._cached_for = self._keys.by_id
        """The public keys from which the two caches below were filled."""
        self._parsed_keys: dict[str, Any] = {}
        self._verified: OrderedDict[bytes, _Verified] = OrderedDict()
        """The tokens with a valid signature, by digest. The least recently used token comes first."""

    async def verify(self, token: str) -> PodIdentity:
        """Verify a service account token, and return the pod that it identifies. Raises `InvalidPodToken`."""
        found = await self._verify(token)
        if found.pod is None:
            raise InvalidPodToken("the token is not bound to a pod; use a projected service account token")
        return PodIdentity(found.namespace, found.pod.name, found.pod.uid)

    async def verify_namespace(self, token: str) -> str:
        """Verify a service account token, which need not be bound to a pod, and return its namespace.

        Raises `InvalidPodToken`.
        """
        return (await self._verify(token)).namespace

    async def _verify(self, token: str) -> _Claims:
        if not token.isascii():
            raise InvalidPodToken("the token contains characters that are not ASCII; send the token unchanged")
        if self._library is None:
            self._library = await asyncio.to_thread(import_module, "jwt")
        claims, expires_at = self._decode_once(token)
        if self._reviews is not None and await self._reviews.is_rejected(token, claims.namespace, expires_at):
            raise InvalidPodToken(
                "the Kubernetes API no longer accepts the token, usually because its pod or ServiceAccount has been "
                "deleted; use a current token, for example by recreating the pod"
            )
        return claims

    def _decode_once(self, token: str) -> _Verified:
        """Return the result of `_decode`, from the cache if possible."""
        if self._cached_for is not self._keys.by_id:
            self._cached_for = self._keys.by_id
            self._parsed_keys.clear()
            self._verified.clear()
        digest = sha256(token.encode()).digest()
        verified = self._verified.pop(digest, None)
        if verified is None or time.time() >= verified.expires_at + _CLOCK_DIFFERENCE_S:
            verified = self._decode(token)
        self._verified[digest] = verified
        if len(self._verified) > _MAX_VERIFIED:
            self._verified.popitem(last=False)
        return verified

    def _decode(self, token: str) -> _Verified:
        """Check a token's signature, audience and expiry, and return its claims. Raises `InvalidPodToken`."""
        jwt = self._library
        try:
            header = jwt.get_unverified_header(token)
            claims = jwt.decode(
                token,
                self._find_key(str(header.get("kid"))),
                algorithms=_ALGORITHMS,
                audience=AUDIENCE,
                leeway=_CLOCK_DIFFERENCE_S,
                options={"require": ["exp", "aud"]},
            )
            return _Verified(msgspec.convert(claims.get("kubernetes.io"), _Claims), int(claims["exp"]))
        except jwt.InvalidAudienceError:
            raise InvalidPodToken(
                "the token was issued for another audience; mount a projected token with serviceAccountToken.audience "
                f"set to {AUDIENCE}"
            ) from None
        except jwt.ExpiredSignatureError:
            raise InvalidPodToken(
                "the token has expired, possibly because the Kubernetes API is unavailable and the kubelet cannot "
                "renew it; to tolerate longer outages, increase serviceAccountToken.expirationSeconds to 86400 or more"
            ) from None
        except (jwt.PyJWTError, ValueError, TypeError) as error:  # PyJWT raises the last two for an unsuitable key
            raise InvalidPodToken(str(error)) from None

    def _find_key(self, key_id: str) -> Any:
        """Return the public key with this ID as a `PyJWK`. Raises `InvalidPodToken` if it is unknown."""
        if key_id not in self._parsed_keys:
            if key_id not in self._keys.by_id:
                self._keys.enqueue()
                raise InvalidPodToken(
                    "the token's signing key is unknown or has not been fetched yet; check that this Kubernetes "
                    "cluster issued the token"
                )
            self._parsed_keys[key_id] = self._library.PyJWK.from_dict(self._keys.by_id[key_id])
        return self._parsed_keys[key_id]
