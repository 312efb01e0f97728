"""The examples in which an unchanged program runs behind the proxy, and real clients of the two message brokers."""

import json
import secrets
from pathlib import Path
from typing import NamedTuple

from tests.support import timeouts
from tests.support.cluster.cluster_access import CommandFailed, Image
from tests.support.cluster.raftq_release import BY_LABEL, Release
from tests.support.paths import REPOSITORY
from tests.support.waiting import Unanswered, eventually

MOSQUITTO = REPOSITORY / "examples" / "mosquitto"
NGINX = REPOSITORY / "examples" / "nginx"
REDIS = REPOSITORY / "examples" / "redis"
NGINX_SERVICE_PORT = 80

_POD = "clients"
_TICK = "tick"


def example_values(example: Path, program: Image) -> tuple[str, ...]:
    """Return the Helm options for the shipped values of an example, with the image `program`."""
    return ("--values", str(example / "values.yaml"), "--set-string", f"extraContainers[0].image={program.name}")


def install_example(example: Path, release: Release, agents: Image, program: Image, *values: str) -> None:
    """Install the shipped values of an example with the image `program`."""
    release.install(agents, *example_values(example, program), *values)


class _Scripts(NamedTuple):
    """Shell scripts that use the broker at $HOST."""

    subscribe: str
    publish_lines: str
    """Publishes each line of its input, and keeps its connection open between them."""


_SCRIPTS = {
    "mosquitto": _Scripts(
        subscribe="mosquitto_sub -h $HOST -t news", publish_lines="mosquitto_pub -h $HOST -t news -l"
    ),
    "redis": _Scripts(
        # Unlike the other three clients, a subscribed redis-cli exits when its connection is closed.
        subscribe="while :; do redis-cli -h $HOST subscribe news; sleep 0.1; done",
        publish_lines="sed --unbuffered 's/^/publish news /' | redis-cli -h $HOST",
    ),
}


class BrokerClients:
    """A subscriber and a publisher of ten messages a second. Their pod is never restarted, and ends with the namespace.

    They connect to the DNS name `host`, which must already lead to the broker.
    """

    def __init__(self, release: Release, example: Path, program: Image, host: str = BY_LABEL) -> None:
        self._release = release
        self._broker = example.name
        self._scripts = _SCRIPTS[example.name]
        ticks = f"n=0; while sleep 0.1; do n=$((n + 1)); echo {_TICK}-$n; done"
        scripts = {"subscriber": self._scripts.subscribe, "publisher": f"{ticks} | {self._scripts.publish_lines}"}
        containers = [
            {
                "name": name,
                "image": program.name,
                "command": ["sh", "-c", script],
                "env": [{"name": "HOST", "value": host}],
                "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            }
            for name, script in scripts.items()
        ]
        spec = {
            "containers": containers,
            "restartPolicy": "Never",
            "securityContext": {"runAsNonRoot": True, "runAsUser": 65532, "seccompProfile": {"type": "RuntimeDefault"}},
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": _POD}, "spec": spec}
        release.kubectl("create", "--filename", "-", feed=json.dumps(pod))
        release.kubectl("wait", f"pod/{_POD}", "--for=condition=Ready", f"--timeout={timeouts.CONDITION_S:g}s")

    def wait_on_leader(self) -> None:
        """Wait until both clients use the leader's broker.

        The brokers share nothing. A message that is published inside the leader's pod therefore proves where the
        subscriber is, and a later message of the publisher proves that the publisher is there too.
        """
        marker = f"marker-{secrets.token_hex(4)}"

        def both_arrived() -> bool:
            if _TICK in self._received().partition(marker)[2]:
                return True
            if leader := self._release.leading():
                self._publish_inside(leader.name, marker)
            return False

        eventually(both_arrived, "both clients to use the leader's broker", every_s=0.2)

    def received_at(self) -> list[float]:
        """Return the monotonic times at which the subscriber received the publisher's messages."""
        return [at for at, text in self._release.timed_log(_POD, "subscriber") if text.startswith(_TICK)]

    def _received(self) -> str:
        return self._release.kubectl("logs", _POD, "--container", "subscriber")

    def _publish_inside(self, pod: str, message: str) -> None:
        script = f"HOST=127.0.0.1; echo {message} | {self._scripts.publish_lines}"
        try:
            self._release.kubectl("exec", pod, "--container", self._broker, "--", "sh", "-c", script)
        except CommandFailed as error:
            raise Unanswered(str(error)) from None
