"""A real Prometheus on this machine that scrapes the pods of a Helm release."""

import asyncio
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from deploy.monitoring.without_operator import MOUNTS, render
from tests.support.cluster.cluster_access import helm
from tests.support.cluster.raftq_release import NAME, Release
from tests.support.deploy.prometheus_server import PrometheusServer
from tests.support.deploy.prometheus_targets import scraped
from tests.support.waiting import until

_QUICKLY = {"scrape_interval": "2s", "scrape_timeout": "2s"}


def generate_jobs(release: Release, folder: Path) -> list[dict[str, Any]]:
    """Return the scrape configurations that the manual's script generates from the release's values."""
    values = folder / "monitored-values.yaml"
    values.write_text(helm("get", "values", NAME, "--namespace", release.namespace, "--output=yaml"))
    return list(render(NAME, release.namespace, [values])["prometheus.yaml"]["scrape_configs"])


def assert_prometheus_scrapes(release: Release, job: Mapping[str, Any], folder: Path) -> None:
    """Check that Prometheus gets the metrics of each member exactly once with a scrape configuration."""
    selectors = ("--selector=app.kubernetes.io/name", "--field-selector=status.phase=Running")
    pods = json.loads(release.kubectl("get", "pods", *selectors, "--output=json"))["items"]
    targets = scraped(job, pods, folder)
    assert sorted(each["pod"] for each in targets) == sorted(release.members)
    discovered = [{"targets": [each["__address__"]], "labels": {"pod": each["pod"]}} for each in targets]
    kept = {key: value for key, value in job.items() if key not in ("kubernetes_sd_configs", "relabel_configs")}
    for section in kept.keys() & {"tls_config", "authorization"}:
        kept[section] = {key: _mounted(release, value, folder) for key, value in kept[section].items()}

    async def scrape() -> None:
        server = PrometheusServer("prometheus", folder, {}, [])
        configuration = {"scrape_configs": [kept | _QUICKLY | {"static_configs": discovered}]}
        (folder / "prometheus.yaml").write_text(json.dumps(configuration))

        async def has_all_members() -> bool:
            return {each["metric"]["pod"] for each in await server.now("raftq_term")} == set(release.members)

        async with server:
            try:
                await until(has_all_members, "the metrics of all members", every_s=0.5)
            except AssertionError as error:
                found = await server.get("targets")
                raise AssertionError(f"{error}: {[each['lastError'] for each in found['activeTargets']]}") from None

    asyncio.run(scrape())


def _mounted(release: Release, setting: object, folder: Path) -> object:
    """If a setting names a Secret's key, save that key in `folder`, and return the file. Otherwise return `setting`."""
    if not str(setting).startswith(f"{MOUNTS}/secrets/"):
        return setting
    secret, key = Path(str(setting)).parts[-2:]
    file = folder / f"{secret}-{key}"
    file.write_text(release.secret(secret)[key])
    return str(file)
