"""A Kubernetes API that is busy for a moment, and notes who asks again too early."""

import asyncio

import pytest

from raftq_k8s.kube import timeouts
from tests.support.kube.fake_kube_api import FakeKubeApi, Request


class Overload:
    """Refuses the next request of a kind, and asks to wait with `Retry-After`."""

    def __init__(self, api: FakeKubeApi, monkeypatch: pytest.MonkeyPatch) -> None:
        self._api = api
        self._monkeypatch = monkeypatch
        self._is_over = asyncio.Event()
        self.refused = 0
        self.repeated_in_time: list[bool] = []
        """For each later request of that kind, whether the time was over."""

    def begin(self, method: str, path: str, *, status: int = 429, seconds: float = 0.3) -> None:
        """`path`: end of the path of the refused request."""
        self._monkeypatch.setattr(timeouts, "LONGEST_RETRY_AFTER_S", seconds)
        self._api.retry_after = "7200"

        def refuse(request: Request) -> int | None:
            if request.method != method or not request.path.endswith(path):
                return None
            if self.refused:
                self.repeated_in_time.append(self._is_over.is_set())
                return None
            self.refused += 1
            asyncio.get_running_loop().call_later(0.9 * seconds, self._is_over.set)
            return status

        self._api.refuse = refuse

    async def is_obeyed(self) -> bool:
        """Wait until the refused request is repeated."""
        await self._api.until(lambda: self.repeated_in_time)
        return self.repeated_in_time[0]
