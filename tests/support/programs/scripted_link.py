"""An `ElectionLink` to one simulated agent, for tests of `Client.lead` on the event loop of `fake_time`."""

import asyncio

from raftq_k8s.client.lead.election_link import LinkResult
from raftq_k8s.wrapper.agents import AgentUnavailable
from tests.support.fake_time import clock

GRANTED_MS = 9000.0
ROUND_TRIP_MS = 2.0


class ScriptedLink:
    """Grants the election to its candidate, with the tokens 1, 2 and so on, unless the test changes an attribute."""

    def __init__(self):
        self.grants = True
        self.is_reachable = True
        self.refusal = None
        self.renewal = {"lease_ms": GRANTED_MS, "stop": False}
        self.requests = []
        """Time and content of each request."""
        self.urgent = []
        """Whether each request was urgent."""
        self.abandoned = []
        self.ignores_abandon = False
        """Whether the response to an abandoned request arrives anyway, as it does if it was already on its way."""
        self._token = 1

    def sent(self, action):
        """Return the times at which requests with this action were sent."""
        return [at for at, request in self.requests if request.action == action]

    def send(self, request, *, urgent):
        assert not self.requests or self._result.done(), "only one request may be open"
        self.requests.append((clock(), request))
        self.urgent.append(urgent)
        self._result = asyncio.get_running_loop().create_future()
        is_held = not self.renewal["stop"] if request.action == "renew" else not self.grants
        delay_ms = ROUND_TRIP_MS + (request.body.get("hold_ms", 0.0) if is_held and not self.refusal else 0.0)
        self._timer = asyncio.get_running_loop().call_later(delay_ms / 1000, self._respond, request)
        return self._result

    def fall_silent(self):
        """Never respond to the open request."""
        self._timer.cancel()
        self.is_reachable = False

    def abandon(self):
        self.abandoned.append(self.requests[-1][1].action)
        if not self.ignores_abandon and not self._result.done():
            self._timer.cancel()
            self._result.set_result(None)

    def _respond(self, request):
        if not self.is_reachable:
            answer = AgentUnavailable("no answer")
        elif self.refusal is not None:
            answer = self.refusal
        elif request.action == "join":
            answer = {"token": self._token if self.grants else None, "previous": None, "namespace": ""}
        elif request.action == "renew":
            answer = self.renewal
        else:
            answer, self._token, self.renewal = {}, self._token + 1, {"lease_ms": GRANTED_MS, "stop": False}
        self._result.set_result(LinkResult(answer, ends_round=True))
