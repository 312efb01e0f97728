"""`State`, which runs a function on the replicated document as one transaction.

The rule is optimistic concurrency control: read keys, decide, and write on the condition that every key that was read
is unchanged. A call therefore takes effect as if it had run at the moment of its transaction. No value is kept from one
transaction to the next.

The waiting calls of an event loop run one after another, each on top of the writes of those before it, and share one
transaction. If the agent rejects it, nothing was written, and half as many calls try again. A call that causes the
rejection thus ends up alone. After a success, the number doubles again.
"""

import asyncio
import contextvars
import copy
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Concatenate, ParamSpec, TypeVar

from raftq_k8s.client import errors
from raftq_k8s.client.client import Client
from raftq_k8s.client.http import HttpRequest
from raftq_k8s.client.models import LeaderInfo, decode
from raftq_k8s.client.shared_transport import LoopIdentity, current_loop
from raftq_k8s.client.state_data import Accesses, CallDraft, StateData
from raftq_k8s.util.agent_address import PROBLEM_PREFIX

_MAX_SHARING_CALLS = 64
_MAX_COLLECTING_S = 0.05
"""Time after which no further call joins a transaction, so that the first call does not wait for many slow ones."""
_MAX_CONFLICT_PAUSE_S = 0.05
_MAX_WAITING_SHARE = 0.8
"""Part of the timeout after which a function no longer starts. In an overload, all calls would end too late."""

_P = ParamSpec("_P")
_T = TypeVar("_T")

_current_draft: contextvars.ContextVar[CallDraft | None] = contextvars.ContextVar("draft", default=None)


@dataclass
class _StateCall:
    function: Callable[[StateData], Awaitable[Any]]
    start_by: float
    confirmed: asyncio.Future[None] = field(default_factory=asyncio.Future)
    """What the caller waits for. It is cancelled when the caller gives up."""
    context: contextvars.Context = field(default_factory=contextvars.copy_context)
    result: Any = None
    error: BaseException | None = None
    may_take_effect: bool = False

    async def attempt(self, draft: CallDraft) -> None:
        """Run the function once with the caller's context variables. Cancel it if the caller gives up."""
        task = asyncio.create_task(self._record_outcome(draft), context=self.context.copy())
        try:
            await asyncio.wait([task, self.confirmed], return_when=asyncio.FIRST_COMPLETED)
        finally:
            task.cancel()

    async def _record_outcome(self, draft: CallDraft) -> None:
        _current_draft.set(draft)
        self.error = None
        try:
            self.result = await self.function(StateData(draft))
            draft.refuse_forgotten_put()
        except BaseException as error:  # the caller raises it
            self.error = error
            draft.own.writes.clear()
        draft.has_ended = True


class State:
    """Runs functions that read and change the replicated document, as if only one ran at a time in the whole cluster.

    `client` must be connected only to the agent in this pod. `timeout_s` limits each call of `run`, including its wait
    and its repetitions. Create one `State` for the process. Tasks, threads and forked processes may share it.
    """

    def __init__(self, client: Client, *, timeout_s: float = 10.0) -> None:
        self._client = client
        self._timeout_s = timeout_s
        self._term: int | None = None
        self._queues: dict[LoopIdentity, tuple[deque[_StateCall], asyncio.Task[None]]] = {}

    async def run(
        self, function: Callable[Concatenate[StateData, _P], Awaitable[_T]], /, *args: _P.args, **kwargs: _P.kwargs
    ) -> _T:
        """Run `await function(data, ...)`, store its writes, and return its result. `data` is a `StateData`.

        The result, or the function's exception, leaves only once the cluster has confirmed what the function read. A
        function that raises changes nothing. The function can run several times, and a discarded run can see
        inconsistent values, so it must have no other effects. While it runs, the other calls of this event loop wait.

        Raises `NotLeaderInTerm` if this pod does not lead, and `Unavailable` if the time runs out. After
        `RequestOutcomeUnknown` or a cancellation, the call may have taken effect, or may do so later. Other errors are
        those of `Client.transact`.
        """
        if (outer := _current_draft.get()) and not outer.has_ended:
            raise RuntimeError("calls of State.run cannot be nested: call the other function directly with `data`")
        start_by = time.monotonic() + _MAX_WAITING_SHARE * self._timeout_s
        call = _StateCall(lambda data: function(data, *args, **kwargs), start_by)
        self._queue().append(call)
        try:
            async with asyncio.timeout(self._timeout_s):
                await call.confirmed
        except TimeoutError:
            raise self._timeout_error(call) from None
        if call.error is not None:
            raise call.error
        result: _T = call.result
        return result

    def _timeout_error(self, call: _StateCall) -> errors.ClientError:
        late = f"the call could not finish within {self._timeout_s:g} seconds"
        if call.may_take_effect:
            return errors.RequestOutcomeUnknown(f"{late}, and may still take effect")
        return errors.Unavailable(
            f"{late}, and changed nothing: check that the agent runs and has a leader, that no function is slow, and "
            "that no other writer keeps changing the same keys"
        )

    def _queue(self) -> deque[_StateCall]:
        """Return the waiting calls of this event loop. A task serves them until none is left."""
        loop = current_loop()
        if loop not in self._queues or self._queues[loop][1].done():
            waiting: deque[_StateCall] = deque()
            self._queues[loop] = waiting, asyncio.create_task(self._serve(loop, waiting))
        return self._queues[loop][0]

    async def _serve(self, loop: LoopIdentity, waiting: deque[_StateCall]) -> None:
        max_calls = _MAX_SHARING_CALLS
        try:
            await asyncio.sleep(0)  # an eager task starts before the first call is in the queue
            while waiting:
                term = self._term = self._term or await self._own_term()
                max_calls = await self._transact(waiting, max_calls, term)
        except Exception as error:
            _finish(waiting, error)
        finally:
            del self._queues[loop]

    async def _own_term(self) -> int:
        # `Client.leader` would refuse the lower term of a reinstalled cluster. The agent checks the term anyway.
        response = await self._client.send(HttpRequest("GET", "/v1/leader"))
        leader = decode(response.body, LeaderInfo)
        if not leader.is_me:
            message = f"the agent at {response.server} is not the leader: send the request to {leader.id}"
            problem = errors.ProblemDetails(f"{PROBLEM_PREFIX}not-leader-in-term", status=409, detail=message)
            raise errors.NotLeaderInTerm(message, problem)
        return leader.term

    async def _transact(self, waiting: deque[_StateCall], max_calls: int, term: int) -> int:
        """Serve up to `max_calls` waiting calls with one transaction. Return the limit for the next transaction."""
        calls, accesses = await self._collect(waiting, max_calls)
        if not calls:
            return max_calls
        sent_at = time.monotonic()
        try:
            await self._client.transact(accesses.operations(), accesses.conditions(), term=term)
        except errors.RequestRejected as error:
            await self._handle_rejection(error, calls, waiting, time.monotonic() - sent_at)
            return max(1, len(calls) // 2)
        except Exception as error:
            _finish(calls, error)
        else:
            _finish(calls)
        return min(2 * max_calls, _MAX_SHARING_CALLS)

    async def _collect(self, waiting: deque[_StateCall], max_calls: int) -> tuple[list[_StateCall], Accesses]:
        """Run waiting functions until a transaction is full. Return their calls, and what they read and wrote."""
        calls: list[_StateCall] = []
        accesses = Accesses()
        deadline = time.monotonic() + _MAX_COLLECTING_S
        while waiting and len(calls) < max_calls and time.monotonic() < deadline:
            call = waiting.popleft()
            if call.confirmed.cancelled() or time.monotonic() > call.start_by:
                _finish([call], self._timeout_error(call))
                continue
            draft = CallDraft(self._client, accesses)
            await call.attempt(draft)
            if call.confirmed.cancelled() or not draft.has_ended:
                continue
            combined = accesses.followed_by(draft.own)
            if calls and not combined.can_be_shared():
                waiting.appendleft(call)
                break
            call.may_take_effect = True
            calls.append(call)
            accesses = combined
        return calls, accesses

    async def _handle_rejection(
        self, error: errors.RequestRejected, calls: list[_StateCall], waiting: deque[_StateCall], took_s: float
    ) -> None:
        for call in calls:
            call.may_take_effect = False
        if isinstance(error, errors.NotLeaderInTerm):
            self._term = None
        is_conflict = isinstance(error, errors.PreconditionFailed | errors.NotLeaderInTerm)
        if len(calls) > 1:
            waiting.extendleft(reversed(calls))
        elif is_conflict:
            waiting.extend(calls)  # at the end, so that one contended key does not block the other calls
        else:
            _finish(calls, error)
        if is_conflict:  # without a random pause, the same one of two busy workers could lose every time
            await asyncio.sleep(random.uniform(0, min(took_s, _MAX_CONFLICT_PAUSE_S)))


def _finish(calls: Iterable[_StateCall], error: Exception | None = None) -> None:
    """Wake the callers. An `error` replaces the outcomes of their functions."""
    for call in calls:
        if not call.confirmed.cancelled():
            if error is not None:
                call.error = copy.copy(error)  # each caller adds its own traceback
                call.error.__cause__ = error
            call.confirmed.set_result(None)
