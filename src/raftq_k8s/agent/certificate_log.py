"""Logs once a day that a certificate expires soon, or has expired."""

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from typing import Final

from raftq_k8s.util.certificate_expiry import CERTIFICATE_NAMES, RENEWAL_ADVICE, CertificateExpiry
from raftq_k8s.util.timestamp import rfc3339

_CHECK_INTERVAL_S: Final = 60.0
_REPEAT_S: Final = 86_400.0

log = logging.getLogger(__name__)


class CertificateLog:
    def __init__(self, certificates: Callable[[], Mapping[str, CertificateExpiry]]) -> None:
        self._certificates = certificates
        self._logged_at: dict[tuple[str, str, float], float] = {}
        """When each message of the past day was logged, by the certificate's name, state and time of expiry."""

    async def run(self) -> None:
        while True:
            self.check(time.time())
            await asyncio.sleep(_CHECK_INTERVAL_S)

    def check(self, now_s: float) -> None:
        """Log what is due at the Unix time `now_s`."""
        self._logged_at = {key: at for key, at in self._logged_at.items() if abs(now_s - at) < _REPEAT_S}
        for name, expiry in self._certificates().items():
            state = expiry.state(now_s)
            key = (name, state, expiry.expires_at)
            if state == "valid" or key in self._logged_at:
                continue
            self._logged_at[key] = now_s
            level, verb = (logging.ERROR, "expired") if state == "expired" else (logging.WARNING, "expires")
            subject = f"{CERTIFICATE_NAMES[name]}, or one of its CAs,"
            log.log(level, "%s %s at %s: %s", subject, verb, rfc3339(expiry.expires_at), RENEWAL_ADVICE[name])
