"""The keeper's loop, and its read-only port. values.yaml sets the environment variables."""

import asyncio
import logging
import math
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import aiohttp
import msgspec
from aiohttp import web

from raftq_k8s.client import ClientError, RequestRejected

from .members import KEEPER_PORT, REQUEST_TIMEOUT_S, Agent, Reports
from .redis import Redis
from .rules import DEFAULT_TIMEOUT_S, Change, HandOver, Phase, Report, State, Wait, decide

FAILOVER_S = 5.0
"""A pod without a primary stays Ready for the timeout plus this time. An unready leader would cause a failover."""

log = logging.getLogger("keeper")


class Keeper:
    def __init__(self, name: str, folder: Path, redis: Redis, agent: Agent, reports: Reports, timeout_s: float) -> None:
        self._name = name
        self._redis = redis
        self._agent = agent
        self._reports = reports
        self._timeout_s = timeout_s
        self._choice_file = folder / "choose"
        self._state_file = folder / "state.json"
        self._state = State()
        with suppress(FileNotFoundError):
            self._state = msgspec.json.decode(self._state_file.read_bytes(), type=State)
        self._report = Report(name)
        self._redis_problem = ""
        self._commanded_at = time.monotonic()
        self._worked_at = -math.inf

    async def run(self, changed: asyncio.Event) -> None:
        logged = None
        while True:
            changed.clear()
            try:
                decision = await self._step()
            except (OSError, ClientError, aiohttp.ClientError) as error:
                log.warning("trying again after %s: %s", type(error).__name__, error)
                await asyncio.sleep(0.5)
                continue
            if isinstance(decision, Change):
                continue
            is_failing_over = time.monotonic() - max(self._commanded_at, self._worked_at) < 1
            if not is_failing_over and isinstance(decision, Wait) and decision != logged:
                log.warning("waiting for %s", decision.reason)
            logged = None if is_failing_over else decision
            with suppress(TimeoutError):
                await asyncio.wait_for(changed.wait(), 0.5 if decision is None else 0.01 if is_failing_over else 0.1)

    async def _step(self) -> Change | HandOver | Wait | None:
        own = self._report = await self._observe()
        cluster, hosts = await self._agent.read_cluster(self._name)
        has_role = own.server is not None and own.state.phase in (Phase.PRIMARY, Phase.REPLICA)
        needed = {name: host for name, host in hosts.items() if cluster.leader in (name, self._name)}
        others = await self._reports.collect({} if has_role else needed)
        decision = decide(own, others, cluster, time.monotonic() - self._commanded_at, self._timeout_s)
        match decision:
            case Change(state, command, source):
                if command is not None:
                    log.info("term %d: %s", state.term, f"{command} {source}".strip())
                    self._remember(decision.unfinished(self._state))
                    await self._redis.run(command, state.term, hosts.get(source, ""))
                    self._commanded_at = time.monotonic()
                self._remember(state)
            case HandOver(successor, fallbacks):
                await self._hand_over([successor, *fallbacks], cluster.term)
            case Wait():
                pass
            case None:
                if self._is_ready or (own.server and own.server.is_saved):  # a new copy must first reach the disk
                    self._worked_at = time.monotonic()
        if not self._state.is_intact:
            self._worked_at = -math.inf
        if has_role:
            self._choice_file.unlink(missing_ok=True)
        return decision

    async def _hand_over(self, successors: Sequence[str], term: int) -> None:
        """Transfer the leadership to the first successor that the agent accepts, or raise the last refusal."""
        for successor in successors:
            log.warning("this pod cannot be the primary of term %d, and hands over to %s", term, successor)
            try:
                await self._agent.client.transfer_leadership(successor)
                return
            except RequestRejected as refusal:
                if successor == successors[-1]:
                    raise
                log.warning("the agent has refused that transfer: %s", refusal)

    async def _observe(self) -> Report:
        try:
            server = await self._redis.observe()
        except OSError as error:
            if repr(error) != self._redis_problem:
                log.warning("Redis is unavailable: %r", error)
            self._redis_problem = repr(error)
            return Report(self._name, self._state)
        self._redis_problem = ""
        return Report(self._name, self._state, server, self._choice_file.exists())

    def _remember(self, state: State) -> None:
        draft = self._state_file.with_suffix(".new")
        draft.write_bytes(msgspec.json.encode(state))
        draft.replace(self._state_file)
        self._state = state

    async def get_report(self, request: web.Request) -> web.Response:
        return web.json_response(body=msgspec.json.encode(self._report))

    async def get_ready(self, request: web.Request) -> web.Response:
        return web.Response(status=200 if self._is_ready else 503)

    @property
    def _is_ready(self) -> bool:
        return self._report.server is not None and time.monotonic() - self._worked_at < self._timeout_s + FAILOVER_S


def read_timeout_s(environment: Mapping[str, str]) -> float:
    """Return the seconds for which Redis may stall. Exit with an error message if the variable is invalid."""
    text = environment.get("REDIS_TIMEOUT_SECONDS", str(DEFAULT_TIMEOUT_S))
    with suppress(ValueError):
        if 1 <= float(text) < math.inf:
            return float(text)
    sys.exit(f'REDIS_TIMEOUT_SECONDS is {text!r}; set it to a number of seconds that is at least 1, such as "5"')


async def main() -> None:
    name = os.environ["MEMBER"]
    folder = Path(os.environ["FOLDER"])
    timeout_s = read_timeout_s(os.environ)
    redis = Redis(folder / "redis.sock", os.environ["KEEPER_PASSWORD"], name, timeout_s)
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(REQUEST_TIMEOUT_S)) as http:
        agent = Agent(os.environ["AGENT"], Path(os.environ["TOKEN_FILE"]), http)
        keeper = Keeper(name, folder, redis, agent, Reports(http), timeout_s)
        app = web.Application()
        app.add_routes([web.get("/report", keeper.get_report), web.get("/ready", keeper.get_ready)])
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, os.environ.get("LISTEN_HOST"), KEEPER_PORT).start()
        changed = asyncio.Event()
        async with agent.client:
            await asyncio.gather(keeper.run(changed), redis.watch(changed), agent.watch(changed))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))  # the rules allow an exit at any moment
    asyncio.run(main())
