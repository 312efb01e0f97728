"""Authenticates pods by their projected service account tokens. A token must have the audience `raftq`.

The kubelet mounts such a token in the pod. The agent verifies it locally, with public keys that it fetches from the
Kubernetes API every hour. Verification therefore keeps working during an API outage. The agent does not check whether
the pod still exists, so a token is accepted until it expires.
"""

import asyncio
import logging
from importlib import import_module
from typing import Any, Final

import msgspec

from raftq_k8s.control_loop import ControlLoop
from raftq_k8s.kube.client import KubeClient, KubeError

AUDIENCE: Final = "raftq"
_REFRESH_S: Final = 3600.0
_MIN_REFRESH_S: Final = 10.0
"""Minimum seconds between two successful fetches of the public keys that verify service account tokens.

A token with an unknown key ID triggers a fetch, so this limit stops forged tokens from flooding the Kubernetes API.
"""
_CLOCK_DIFFERENCE_S: Final = 30
_ALGORITHMS: Final = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512"]

log = logging.getLogger(__name__)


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


class PodTokens:
    def __init__(self, client: KubeClient) -> None:
        self._client = client
        self._keys: dict[str, dict[str, Any]] = {}
        """The JSON Web Keys (RFC 7517) that verify service account tokens, by key ID."""
        self._library: Any = None
        """The PyJWT module. It is imported on first use, because it is slow to load and most agents never need it."""
        self._loop = ControlLoop(log)

    async def run(self) -> None:
        """Fetch the public keys for service account tokens periodically, until cancelled."""
        while True:
            self._loop.start_round()
            delay_s = _REFRESH_S
            try:
                keys = await self._client.get_token_keys()
            except KubeError as error:
                self._loop.report(
                    "cannot fetch the public keys that verify service account tokens (will retry, and use any "
                    "previously fetched keys until then)",
                    error,
                )
                delay_s = max(self._loop.retry_delay(1.0, 60.0), error.retry_after_s)
            else:
                self._keys = {str(each.get("kid")): each for each in keys}
                self._loop.succeeded()
                self._loop.resolved()
            await asyncio.sleep(min(delay_s, _MIN_REFRESH_S))
            await self._loop.rest(max(0.0, delay_s - _MIN_REFRESH_S))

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
        if self._library is None:
            self._library = await asyncio.to_thread(import_module, "jwt")
        jwt = self._library
        try:
            key_id = str(jwt.get_unverified_header(token).get("kid"))
            key = self._keys.get(key_id)
            if key is None:
                self._loop.wake()
                raise InvalidPodToken(
                    "the token's signing key is unknown or has not been fetched yet; check that this Kubernetes "
                    "cluster issued the token"
                )
            claims = jwt.decode(
                token,
                jwt.PyJWK.from_dict(key).key,
                algorithms=_ALGORITHMS,
                audience=AUDIENCE,
                leeway=_CLOCK_DIFFERENCE_S,
                options={"require": ["exp", "aud"]},
            )
            found = msgspec.convert(claims.get("kubernetes.io"), _Claims)
        except jwt.InvalidAudienceError:
            raise InvalidPodToken(
                "the token was issued for another audience; mount a projected token with serviceAccountToken.audience "
                f"set to {AUDIENCE}"
            ) from None
        except jwt.ExpiredSignatureError:
            raise InvalidPodToken(
                "the token has expired, possibly because the Kubernetes API is unavailable and the kubelet cannot "
                "renew it; set serviceAccountToken.expirationSeconds to 86400 to tolerate longer outages"
            ) from None
        except (jwt.PyJWTError, msgspec.ValidationError) as error:
            raise InvalidPodToken(str(error)) from None
        return found
