"""Runs nginx, Redis and Mosquitto, and in front of them one HAProxy and one `raftq proxy`."""

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.proxy import harness
from benchmarks.proxy.harness import DIRECT, HAPROXY, RAFTQ, REDIS_PING, ROUTES, Greeting, serving
from benchmarks.proxy.traffic.brokers import MOSQUITTO, MQTT_CONNECT, REDIS
from raftq_k8s.cli.demo.local_cluster import free_ports

NGINX = "nginx"
FILE_BYTES = {"/small": 40_000, "/large": 32_000_000}
SLOW_PREFIX = "/slow"
"""Below this path, nginx serves the same files with `SEND_TIMEOUT_S`."""
SEND_TIMEOUT_S = 6
"""A tenth of nginx's default."""

Ports = Mapping[str, int]
"""The port on which each route leads to one application."""

_NGINX_GREETING = Greeting(b"HEAD /small HTTP/1.0\r\n\r\n", b"HTTP/1.1 200")
_NGINX_CONFIG = """\
daemon off;
master_process off;
user root root;
pid nginx.pid;
events {{ worker_connections 8192; }}
http {{
    access_log off;
    sendfile on;
    keepalive_timeout 1h;
    client_max_body_size 0;
    client_body_buffer_size 256k;
    client_body_temp_path temp;
    fastcgi_temp_path temp;
    proxy_temp_path temp;
    scgi_temp_path temp;
    uwsgi_temp_path temp;
    server {{
        listen {port};
        root files;
        dav_methods PUT DELETE;
        location {slow_prefix}/ {{ alias files/; send_timeout {send_timeout_s}s; }}
    }}
}}
"""
_MOSQUITTO_CONFIG = """\
listener {port} {host}
user root
allow_anonymous true
max_queued_messages 0
log_type error
"""


@contextmanager
def applications(agent_url: str) -> Iterator[dict[str, Ports]]:
    """Start all programs, and yield the ports of each application."""
    names = NGINX, REDIS.name, MOSQUITTO.name
    ports: dict[str, Ports] = {name: dict(zip(ROUTES, free_ports(len(ROUTES)), strict=True)) for name in names}
    nginx, redis, mosquitto = (ports[name] for name in names)
    (metrics,) = free_ports(1)

    def targets(route: str) -> dict[int, int]:
        return {each[route]: each[DIRECT] for each in ports.values()}

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftq-benchmarks-")))
        for command, port, greeting in (
            (_nginx_command(folder, nginx[DIRECT]), nginx[DIRECT], _NGINX_GREETING),
            (harness.redis_command(folder, redis[DIRECT]), redis[DIRECT], REDIS_PING),
            (mosquitto_command(folder, mosquitto[DIRECT]), mosquitto[DIRECT], MQTT_CONNECT),
            (harness.haproxy_command(folder, targets(HAPROXY)), redis[HAPROXY], REDIS_PING),
            (harness.sidecar_command(agent_url, targets(RAFTQ), metrics), redis[RAFTQ], REDIS_PING),
        ):
            stack.enter_context(serving(command, port, greeting))
        yield ports


def _nginx_command(folder: Path, port: int) -> list[str]:
    (folder / "files").mkdir()
    for path, size in FILE_BYTES.items():
        Path(f"{folder}/files{path}").write_bytes(bytes(size))
    config = folder / "nginx.conf"
    config.write_text(_NGINX_CONFIG.format(port=port, slow_prefix=SLOW_PREFIX, send_timeout_s=SEND_TIMEOUT_S))
    return ["nginx", "-p", str(folder), "-c", str(config), "-e", "stderr"]


def mosquitto_command(folder: Path, port: int, host: str = "") -> list[str]:
    """Write Mosquitto's configuration, and return its command. Without `host`, it listens on all addresses."""
    config = folder / f"mosquitto{host}.conf"
    config.write_text(_MOSQUITTO_CONFIG.format(port=port, host=host))
    return ["mosquitto", "-c", str(config)]
