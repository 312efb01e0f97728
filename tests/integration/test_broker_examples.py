"""The real Redis and Mosquitto, configured as in the examples and the manual, carry live messages and store nothing.

To test other versions, put their programs first on the PATH.
"""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import PIPE, CompletedProcess
from typing import Any

import pytest
import redis
import yaml

from raftq_k8s.cli.demo.local_cluster import free_ports
from tests.support import processes, timeouts
from tests.support.documented_commands import documented_file
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import MOSQUITTO, REDIS
from tests.support.redis_writers import connect
from tests.support.waiting import eventually

HOST = "127.0.0.1"
PASSWORD = "secret"


def example(name: str) -> Any:
    return yaml.safe_load((REPOSITORY / "examples" / name / "values.yaml").read_text())


def run(*command: str) -> CompletedProcess[str]:
    return processes.run(command, capture_output=True, text=True)


@contextmanager
def serving(command: list[str], port: int, **options: Any) -> Iterator[None]:
    def is_listening() -> bool:
        assert server.poll() is None, "the broker has exited"
        with suppress(ConnectionRefusedError), socket.create_connection((HOST, port)):
            return True
        return False

    with processes.Popen(command, **options) as server:
        try:
            eventually(is_listening, "the broker to listen")
            yield
        finally:
            server.kill()


@contextmanager
def redis_example(folder: Path, *options: str) -> Iterator[int]:
    [port] = free_ports(1)
    arguments = example("redis")["extraContainers"][0]["args"]
    with serving([*arguments, "--bind", HOST, "--port", str(port), *options], port, cwd=folder):
        yield port


@pytest.fixture
def redis_port(tmp_path: Path) -> Iterator[int]:
    with redis_example(tmp_path) as port:
        yield port


@REDIS.mark
@pytest.mark.parametrize(
    "command",
    [
        ("SET", "lock", "me", "NX"),
        ("INCR", "counter"),
        ("XADD", "stream", "*", "field", "value"),
        ("XGROUP", "CREATE", "stream", "group", "$", "MKSTREAM"),
        ("LPUSH", "queue", "job"),
        ("BRPOP", "queue", "1"),
        ("EVAL", "return redis.call('SET', 'lock', 'me')", "0"),
        ("EVAL", "#!lua\nreturn redis.call('SET', 'lock', 'me')", "0"),
        ("FUNCTION", "LOAD", "#!lua name=own\nredis.register_function('own', function() return 1 end)"),
    ],
    ids=lambda command: command[0],
)
def test_redis_refuses_to_store_anything(redis_port: int, command: tuple[str, ...]) -> None:
    with connect(HOST, redis_port, "", timeouts.CONDITION_S) as client:
        with pytest.raises(redis.ResponseError, match=r"^NOREPLICAS "):
            client.execute_command(*command)
        with pytest.raises(redis.ResponseError, match="NOREPLICAS "):
            client.pipeline(transaction=True).execute_command(*command).execute()
        assert (client.dbsize(), client.function_list()) == (0, [])


@REDIS.mark
@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_delivers_live_messages_to_untuned_clients(redis_port: int, protocol: int) -> None:
    with redis.Redis(HOST, redis_port, protocol=protocol) as client, client.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=timeouts.CONDITION_S)["type"] == "subscribe"
        run("redis-cli", "-p", str(redis_port), "publish", "news", "plain")
        client.pipeline(transaction=True).publish("news", "transaction").execute()
        client.eval("return redis.call('PUBLISH', 'news', 'script')", 0)
        received = [subscriber.get_message(timeout=timeouts.CONDITION_S)["data"] for _ in range(3)]
    assert received == [b"plain", b"transaction", b"script"]


@REDIS.mark
def test_redis_passes_its_probe(redis_port: int) -> None:
    program, *arguments = example("redis")["extraContainers"][0]["readinessProbe"]["exec"]["command"]
    assert run(program, "-p", str(redis_port), *arguments).returncode == 0


@REDIS.mark
def test_documented_option_makes_redis_require_a_password(tmp_path: Path) -> None:
    """Redis ignores `--requirepass` if its arguments also define the default user."""
    with redis_example(tmp_path, "--requirepass", PASSWORD) as port:
        with connect(HOST, port, PASSWORD, timeouts.CONDITION_S) as client:
            assert client.publish("news", "hello") == 0
        with connect(HOST, port, "", timeouts.CONDITION_S) as client, pytest.raises(redis.AuthenticationError):
            client.publish("news", "hello")


@pytest.fixture(params=["example", "Mosquitto", "Mosquitto with a password"])
def mqtt_options(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[str]]:
    """Run a container's command with local paths and a free port. Return the options that its clients need."""
    is_example = request.param == "example"
    values = example("mosquitto") if is_example else documented_file(f"values.yaml, for {request.param}")
    [container] = values["extraContainers"]
    [port] = free_ports(1)

    def localize(text: str) -> str:
        text = text.replace("/tmp/", f"{tmp_path}/").replace("/mosquitto/config/", f"{tmp_path}/")
        # Started by root, Mosquitto would become a user that cannot read this folder.
        return text.replace("listener 1883", f"user root\nlistener {port} {HOST}")

    for each in values.get("extraObjects", []):
        for name, text in each.get("data", {}).items():
            (tmp_path / name).write_text(localize(text))
    variables = [f"{each['name']}={localize(each['value'])}" for each in container.get("env", [])]
    arguments = container.get("args", ["mosquitto", "-c", "/mosquitto/config/mosquitto.conf"])
    login = ["-u", "app", "-P", PASSWORD] if "envFrom" in container else []
    with serving(["env", f"PASSWORD={PASSWORD}", *variables, *map(localize, arguments)], port):
        yield ["-h", HOST, "-p", str(port), *login]


def first_message(options: list[str], live: str, *of_subscriber: str) -> str:
    """Subscribe, publish the message `live`, and return the first message that arrives."""
    command = ["stdbuf", "-oL", "mosquitto_sub", *options, "-t", "news", "-C", "1", "-d", "-F", "message %p"]
    with processes.Popen([*command, *of_subscriber], stdout=PIPE, text=True) as subscriber:
        assert subscriber.stdout
        next(line for line in subscriber.stdout if line.startswith("Subscribed"))
        assert run("mosquitto_pub", *options, "-t", "news", "-m", live).returncode == 0
        return next(line.split()[1] for line in subscriber.stdout if line.startswith("message "))


@MOSQUITTO.mark
@pytest.mark.parametrize("version", ["mqttv311", "mqttv5"])
class TestMosquitto:
    def test_live_messages_arrive_whatever_qos_the_subscriber_requests(
        self, mqtt_options: list[str], version: str
    ) -> None:
        for qos in "012":
            assert first_message([*mqtt_options, "-V", version], "live", "-q", qos) == "live"

    def test_no_message_is_acknowledged_or_queued(self, mqtt_options: list[str], version: str) -> None:
        options = [*mqtt_options, "-V", version]
        session = "--disable-clean-session", "--id", "absent", "-q", "2"
        assert run("mosquitto_sub", *options, *session, "-t", "news", "-E").returncode == 0
        for qos in "012":
            packets = run("mosquitto_pub", *options, "-t", "news", "-m", "queued", "-q", qos, "-d").stdout
            assert "CONNACK (0)" in packets
            assert "PUBACK" not in packets
            assert "PUBREC" not in packets
        assert first_message(options, "live", *session) == "live"

    def test_no_message_is_retained(self, mqtt_options: list[str], version: str) -> None:
        options = [*mqtt_options, "-V", version]
        packets = run("mosquitto_pub", *options, "-t", "news", "-m", "retained", "--retain", "-d").stdout
        assert "sending PUBLISH" in packets
        assert first_message(options, "live") == "live"

    def test_will_is_refused_only_if_it_is_retained_or_has_a_qos(self, mqtt_options: list[str], version: str) -> None:
        command = "mosquitto_pub", *mqtt_options, "-V", version, "-t", "news", "-n", "--will-topic", "status"
        assert run(*command).returncode == 0
        assert run(*command, "--will-retain").returncode != 0
        assert run(*command, "--will-qos", "1").returncode != 0
