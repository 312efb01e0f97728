"""Only the server's process dies. Its container keeps running, and its probe has Kubernetes' default timings."""

import json

from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.web_example import CONTAINER, PORT, installed

SUPERVISOR = ["sh", "-c", "trap exit TERM; /opt/raftq/bin/python /app/server.py & echo $! >/tmp/pid; sleep 3600 & wait"]
PROBE = {"httpGet": {"path": "/ready", "port": "web"}}
FIELDS = {
    "command": SUPERVISOR,
    "readinessProbe": PROBE,
    "startupProbe": PROBE | {"periodSeconds": 1, "failureThreshold": 300},  # saves up to 10 seconds at the start
}


def test_traffic_leaves_a_dead_server_whose_pod_is_still_ready(access: Access, image: Image) -> None:
    values = (f"--set-json=extraContainers[0].{name}={json.dumps(value)}" for name, value in FIELDS.items())
    with installed(access, image, *values) as example:
        release = example.release
        crashed = example.wait_routed_to_leader_only()
        agent = release.place(release.pods[crashed])
        release.kubectl("exec", crashed, "--container", CONTAINER, "--", "sh", "-c", "kill -KILL $(cat /tmp/pid)")
        example.wait_routed(away_from=crashed)
        change = release.json(agent, "/v1/history")["failovers"][-1]
        assert (change["from"], change["cause"], change["closed_port"]) == (crashed, "application-unhealthy", PORT)
        assert {each["restartCount"] for each in release.get("pod", crashed)["status"]["containerStatuses"]} == {0}
