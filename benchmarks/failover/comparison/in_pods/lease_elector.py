"""A sidecar that elects a leader with a Kubernetes Lease, and labels its pod. `main` lists its arguments.

The election follows client-go's `leaderelection` with `ReleaseOnCancel`. The identity is the pod's name, so a restarted
sidecar resumes its Lease. The sidecar watches its pod, and takes part only while Kubernetes reports the pod as Ready.
It serves the few routes of a raftq agent that the example's server and the benchmark use.

Where a design has a choice, this one takes what fails the fewest requests: a new holder labels its own pod before it
removes the former label, only a new holder removes a label, and a holder that misses its deadline does not exit.
"""

import asyncio
import json
import os
import random
import signal
import socket
import sys
import time
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from . import service_account

_JITTER = 1.2
"""client-go's `JitterFactor`: a candidate waits for 1 to 2.2 retry periods."""
_API_ERRORS = (aiohttp.ClientError, TimeoutError)
_INSTANCE = "app.kubernetes.io/instance"


class Elector:
    def __init__(
        self,
        api: aiohttp.ClientSession,
        namespace: str,
        pod: str,
        name: str,
        duration_s: int,
        deadline_s: float,
        retry_s: float,
    ) -> None:
        self.pod = pod
        self.term: int | None = None
        """The Lease's number of transitions while this process holds it, and otherwise `None`."""
        self._api = api
        self._name = name
        self._duration_s, self._deadline_s, self._retry_s = duration_s, deadline_s, retry_s
        self._pods = f"/api/v1/namespaces/{namespace}/pods"
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{name}"
        self._is_ready = False
        self._lease: dict[str, Any] = {"spec": {}}
        self._changed_at = 0.0
        self._requests = Counter[str]()
        self._streams: list[asyncio.Queue[int | None]] = []
        self._campaign: asyncio.Task[None] | None = None

    async def follow_readiness(self) -> None:
        """Watch this pod, and take part in the election while it is Ready."""
        while True:
            with suppress(*_API_ERRORS):
                async with self._api.get(f"{self._pods}?watch=1&fieldSelector=metadata.name={self.pod}") as events:
                    async for line in events.content:
                        if (event := json.loads(line))["type"] != "ERROR":
                            conditions = event["object"]["status"].get("conditions", [])
                            ready = (each["status"] == "True" for each in conditions if each["type"] == "Ready")
                            await self.set_ready(any(ready))
            await asyncio.sleep(1)

    async def set_ready(self, is_ready: bool) -> None:
        """Join the election when the pod becomes Ready, and leave it when the pod stops being Ready.

        A restarted sidecar finds its pod not Ready because of its own crash. It does not release the Lease for that
        reason, because it can resume sooner than a candidate could take over.
        """
        if is_ready == self._is_ready:
            return
        self._is_ready = is_ready
        if is_ready:
            self._start()
        else:
            await self.release()

    def _start(self, after_s: float = 0.0) -> None:
        if self._is_ready and (self._campaign is None or self._campaign.done()):
            self._campaign = asyncio.create_task(self._run(after_s))

    async def release(self) -> None:
        """Leave the election, and release the Lease if this process holds it."""
        if self._campaign:
            self._campaign.cancel()
            await asyncio.wait([self._campaign])
        self._set_term(None)
        with suppress(*_API_ERRORS):
            async with asyncio.timeout(self._deadline_s):
                await self._give_up_lease()

    async def _give_up_lease(self) -> None:
        await self._read()
        if self._lease["spec"].get("holderIdentity") == self.pod:
            try:
                await self._write(holderIdentity="", leaseDurationSeconds=1)
            except aiohttp.ClientResponseError as error:
                if error.status != HTTPStatus.CONFLICT:  # a cancelled renewal can still arrive after the read
                    raise
                await self._give_up_lease()

    async def try_acquire_or_renew(self) -> bool:
        with suppress(*_API_ERRORS):
            if self.term is not None:
                with suppress(aiohttp.ClientResponseError):  # a holder reads the Lease only after a conflict
                    await self._write()
                    return True
            await self._read()
            spec = self._lease["spec"]
            if (holder := spec.get("holderIdentity")) == self.pod:
                await self._write()
                return True
            if not holder or time.monotonic() > self._changed_at + spec["leaseDurationSeconds"]:
                await self._write(
                    holderIdentity=self.pod,
                    leaseDurationSeconds=self._duration_s,
                    leaseTransitions=spec.get("leaseTransitions", 0) + 1,
                )
                return True
        return False

    async def _run(self, after_s: float) -> None:
        await asyncio.sleep(after_s)
        while True:
            await self._try_until_held(_JITTER)
            self._set_term(self._lease["spec"]["leaseTransitions"])
            labelling = asyncio.create_task(self._move_label())
            try:
                await self._renew_until_deadline_is_missed()
            finally:
                labelling.cancel()
                self._set_term(None)

    async def _renew_until_deadline_is_missed(self) -> None:
        with suppress(TimeoutError):
            while True:
                await asyncio.sleep(self._retry_s)
                async with asyncio.timeout(self._deadline_s):
                    await self._try_until_held(0.0)

    async def _try_until_held(self, jitter: float) -> None:
        while not await self.try_acquire_or_renew():  # noqa: ASYNC110 (client-go polls)
            await asyncio.sleep(self._retry_s * (1 + jitter * random.random()))

    async def _move_label(self) -> None:
        while True:
            with suppress(*_API_ERRORS):
                await self._label(self.pod, "leader")
                labelled = await self._request(
                    "GET", f"{self._pods}?labelSelector={_INSTANCE}={self._name},role=leader"
                )
                for pod in {each["metadata"]["name"] for each in labelled["items"]} - {self.pod}:
                    await self._label(pod, "follower")
                return
            await asyncio.sleep(self._retry_s)

    async def _label(self, pod: str, role: str) -> None:
        await self._request("PATCH", f"{self._pods}/{pod}", {"metadata": {"labels": {"role": role}}})

    async def _read(self) -> None:
        self._observe(await self._request("GET", self._path))

    async def _write(self, **changes: object) -> None:
        spec = {**self._lease["spec"], **changes, "renewTime": f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"}
        self._observe(await self._request("PUT", self._path, {**self._lease, "spec": spec}))

    def _observe(self, lease: dict[str, Any]) -> None:
        if lease["spec"] != self._lease["spec"]:
            self._changed_at = time.monotonic()
        self._lease = lease

    async def _request(self, method: str, path: str, body: object = None) -> Any:
        self._requests[method] += 1
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        async with self._api.request(method, path, json=body, headers=headers) as response:
            return await response.json()

    def _set_term(self, term: int | None) -> None:
        self.term = term
        for stream in self._streams:
            stream.put_nowait(term)

    async def serve_events(self, request: web.Request) -> web.StreamResponse:
        response, terms = web.StreamResponse(), asyncio.Queue[int | None]()
        await response.prepare(request)
        terms.put_nowait(self.term)
        self._streams.append(terms)
        with suppress(ConnectionError):
            while True:
                try:
                    term = await asyncio.wait_for(terms.get(), 15)
                except TimeoutError:
                    term = self.term  # the example's server expects a line every 15 seconds
                await response.write(f"data: {json.dumps({'is_me': term is not None, 'term': term})}\n\n".encode())
        self._streams.remove(terms)
        return response

    async def serve_transfer(self, request: web.Request) -> web.Response:
        """Release the Lease, and stay out of the election until every other candidate has tried to acquire it."""
        await self.release()
        self._start(after_s=self._retry_s * (1 + _JITTER) + 1)
        return web.Response()

    async def serve_metrics(self, request: web.Request) -> web.Response:
        lines = [f'raftq_api_requests_total{{method="{method}"}} {count}' for method, count in self._requests.items()]
        return web.Response(text="\n".join([*lines, f"process_resident_memory_bytes {_resident_bytes()}", ""]))


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def main(name: str, duration_s: str, deadline_s: str, retry_s: str, drain_s: str) -> None:
    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    async with service_account.api_session() as api:
        timings = int(duration_s), float(deadline_s), float(retry_s)
        elector = Elector(api, service_account.namespace(), socket.gethostname(), name, *timings)
        app = web.Application()
        app.router.add_get("/v1/leader/events", elector.serve_events)
        app.router.add_post("/v1/transfer", elector.serve_transfer)
        app.router.add_get("/metrics", elector.serve_metrics)
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, port=7480).start()
        following = asyncio.create_task(elector.follow_readiness())
        await terminated.wait()
        following.cancel()
        # A pod with an exited container stops serving, so the sidecar stays for as long as the application drains.
        await asyncio.gather(elector.set_ready(False), asyncio.sleep(float(drain_s)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
