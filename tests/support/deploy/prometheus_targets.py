"""Which pods Prometheus scrapes, as promtool finds out. It relabels like Prometheus. The discovery on Kubernetes is
replayed here, because Debian builds Prometheus without it."""

import json
import re
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.support import processes

Labels = dict[str, str]


def scraped(scrape_config: Mapping[str, Any], pods: Iterable[Mapping[str, Any]], folder: Path) -> list[Labels]:
    """Labels of all targets among `pods`, which are objects of the Kubernetes API, in any order. `folder` is for
    temporary files."""
    discovered = [{"targets": [each["__address__"]], "labels": each} for pod in pods for each in _ports(pod)]
    replayed = {key: value for key, value in scrape_config.items() if key != "kubernetes_sd_configs"}
    config = folder / "prometheus.json"
    config.write_text(json.dumps({"scrape_configs": [{**replayed, "static_configs": discovered}]}))
    command = ["promtool", "check", "service-discovery", "--timeout=1s", config, scrape_config["job_name"]]
    found = json.loads(processes.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return [each["labels"] for each in found if each["labels"]]


def _ports(pod: Mapping[str, Any]) -> Iterator[Labels]:
    """One target for each port of each container."""
    meta, spec = pod["metadata"], pod["spec"]
    labels = {
        "__meta_kubernetes_namespace": meta["namespace"],
        "__meta_kubernetes_pod_name": meta["name"],
        "__meta_kubernetes_pod_phase": pod["status"]["phase"],
        **{
            f"__meta_kubernetes_pod_label_{re.sub(r'[^a-zA-Z0-9_]', '_', key)}": meta["labels"][key]
            for key in meta["labels"]
        },
    }
    for container in (*spec.get("initContainers", ()), *spec["containers"]):
        for port in container.get("ports", ()):
            yield {
                "__address__": f"{pod['status']['podIP']}:{port['containerPort']}",
                "__meta_kubernetes_pod_container_name": container["name"],
                "__meta_kubernetes_pod_container_port_name": port.get("name", ""),
                "__meta_kubernetes_pod_container_port_number": str(port["containerPort"]),
                **labels,
            }
