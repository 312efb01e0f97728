"""The installations with which the benchmark compares the example: Redis with Sentinel, and a single Redis."""

import json
from pathlib import Path
from typing import Any

import redis

from tests.support.cluster.cluster_access import Access, Image, Object
from tests.support.cluster.redis_replicas import ONE_POD_PER_NODE, PASSWORD, PORT, RedisInstallation
from tests.support.redis_writers import connect, limits
from tests.support.waiting import Unanswered

FAILOVER_TIMEOUT_S = 5
_SENTINEL_PORT = 26379
_SCRIPT = ("bash", "/scripts/redis_sentinel.sh")


class SingleRedis(RedisInstallation):
    """Creates a StatefulSet with the example's persistence. A Service for each pod gives it a stable address."""

    size = 1

    def __init__(self, access: Access, namespace: str, image: Image) -> None:
        super().__init__(access, namespace)
        self._image = image
        self._addresses = {name: self._create_service(name) for name in (f"redis-{n}" for n in range(self.size))}
        self.kubectl("create", "configmap", "scripts", f"--from-file={Path(__file__).with_name('redis_sentinel.sh')}")
        user = {"runAsNonRoot": True, "runAsUser": 999, "fsGroup": 999}
        pod = {
            "affinity": ONE_POD_PER_NODE,
            "securityContext": {**user, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": self._containers(),
            "volumes": [{"name": "scripts", "configMap": {"name": "scripts"}}],
        }
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        spec = {
            "replicas": self.size,
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app": "redis"}},
            "template": {"metadata": {"labels": {"app": "redis"}}, "spec": pod},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        self._create("apps/v1", "StatefulSet", "redis", spec)

    def address(self) -> str:
        return self._addresses[self.settle()[0].name]

    def _agreed_primary(self) -> str | None:
        return "redis-0"

    def _containers(self) -> list[Object]:
        return [self._container("redis")]

    def _container(self, name: str, **lifecycle: Object) -> Object:
        variables = {
            "ADDRESSES": " ".join(self._addresses.values()),
            "REDISCLI_AUTH": PASSWORD,
            "FAILOVER_TIMEOUT_MS": str(FAILOVER_TIMEOUT_S * 1000),
        }
        return {
            "name": name,
            "image": self._image.name,
            "command": [*_SCRIPT, name],
            "env": [{"name": key, "value": value} for key, value in variables.items()],
            "lifecycle": lifecycle,
            "resources": {"requests": {"cpu": "100m"}},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": each, "mountPath": f"/{each}"} for each in ("data", "scripts")],
        }

    def _create_service(self, pod: str) -> str:
        spec = {
            "publishNotReadyAddresses": True,
            "selector": {"statefulset.kubernetes.io/pod-name": pod},
            "ports": [{"name": "redis", "port": PORT}, {"name": "sentinel", "port": _SENTINEL_PORT}],
        }
        return str(self._create("v1", "Service", pod, spec)["spec"]["clusterIP"])

    def _create(self, version: str, kind: str, name: str, spec: Object) -> Any:
        wanted = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}
        return json.loads(self.kubectl("create", "--filename=-", "--output=json", feed=json.dumps(wanted)))


class RedisWithSentinel(SingleRedis):
    size = 3

    def client(self, timeout_s: float = 1.0) -> redis.Redis:
        """Return a client that asks the Sentinel in the primary's pod last, which is the best case."""
        sentinels = [(self._addresses[pod.name], _SENTINEL_PORT) for pod in reversed(self.settle())]
        monitor: Any = redis.Sentinel(sentinels, sentinel_kwargs=limits(timeout_s))
        client: redis.Redis = monitor.master_for("main", password=PASSWORD, **limits(timeout_s))
        return client

    def reconnect_sentinels(self) -> None:
        """Renew the Sentinels' connections. One that was opened while a pod started can keep a processor busy."""
        self.settle()
        for address in self._addresses.values():
            for port, password in (PORT, PASSWORD), (_SENTINEL_PORT, ""):
                with connect(address, port, password) as server:
                    server.client_kill_filter(_type="normal")
                    server.client_kill_filter(_type="pubsub")

    def _containers(self) -> list[Object]:
        return [
            self._container("redis", preStop={"exec": {"command": [*_SCRIPT, "hand-over"]}}),
            self._container("sentinel", preStop={"sleep": {"seconds": 5}}),
        ]

    def _agreed_primary(self) -> str | None:
        primaries = {self._primary_known_to(address) for address in self._addresses.values()}
        return next((name for name, address in self._addresses.items() if primaries == {address}), None)

    def _primary_known_to(self, address: str) -> str:
        """Return the primary's address. Raises `Unanswered` unless this Sentinel is ready for the next failover."""
        monitor: Any = connect(address, _SENTINEL_PORT, password="")
        with monitor:
            primary = monitor.sentinel_masters()["main"]
            replicas = monitor.sentinel_slaves("main")
            peers = monitor.sentinel_sentinels("main")
            is_tilted = monitor.info("sentinel")["sentinel_tilt"]
        flags = [each["flags"] for each in (primary, *replicas, *peers)]
        roles = {each["role-reported"] for each in replicas}
        if is_tilted or flags != ["master", "slave", "slave", "sentinel", "sentinel"] or roles != {"slave"}:
            raise Unanswered(f"the Sentinel at {address} is not ready: {flags=}, {roles=}, {is_tilted=}")
        return str(primary["ip"])
