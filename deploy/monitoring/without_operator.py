#!/usr/bin/env python3
"""Generate alerts.yaml and prometheus.yaml for a Prometheus that runs without the Prometheus Operator.

The files are derived from the chart's PrometheusRule and PodMonitor. This script needs PyYAML, and Helm 3 or 4 on the
PATH.

By default, the script writes the files to its own folder, for the Helm release `raftq` in the namespace `raftq`. With
`--check`, it writes nothing, and exits with code 1 if either file is out of date.

If the Helm release has a metrics token, `tls.only` or a certificate of your own, pass its values with `--values`. The
scrape configuration then uses TLS, and reads the CA certificate and the token from /etc/prometheus/secrets/SECRET/KEY,
so mount only these keys of the Secrets there.
"""

import argparse
import re
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

HERE = Path(__file__).parent
CHART = HERE.parent / "helm" / "raftq"
MOUNTS = "/etc/prometheus"
VALUES = (
    "monitoring.podMonitor.enabled=true,monitoring.podMonitor.interval=15s,monitoring.prometheusRule.enabled=true,"
    "networkPolicy.enabled=false,"  # without the cluster, the chart cannot choose a policy for the node proxies
    "backup.enabled=false"  # nor can it see that the running backup job already sends its token in plain text
)
ANY_PROXY = "--set-json=leaderPorts=[8080],nodeProxy.enabled=true"
"""Adds a job for both kinds of proxies if the Helm release's values are unknown. Without any, it has no targets."""


def render(release: str, namespace: str, values: Sequence[Path] = ()) -> dict[str, Any]:
    """Render the chart with the files `values`, and return the content of each output file, keyed by file name."""
    shown = ("--show-only", "templates/podmonitor.yaml", "--show-only", "templates/prometheusrule.yaml")
    files = [f"--values={file}" for file in values] or [ANY_PROXY]
    command = ["helm", "template", release, str(CHART), "--namespace", namespace, *files, "--set", VALUES, *shown]
    done = subprocess.run(command, check=False, stdout=subprocess.PIPE)
    if done.returncode:
        raise SystemExit(done.returncode)  # Helm has printed the reason
    rendered = done.stdout
    objects = {each["kind"]: each for each in yaml.safe_load_all(rendered)}
    monitor = objects["PodMonitor"]
    jobs = [scrape_config(monitor, index) for index in range(len(monitor["spec"]["podMetricsEndpoints"]))]
    return {
        "alerts.yaml": objects["PrometheusRule"]["spec"],
        "prometheus.yaml": {"rule_files": ["alerts.yaml"], "scrape_configs": jobs},
    }


def scrape_config(pod_monitor: Mapping[str, Any], index: int = 0) -> dict[str, Any]:
    """Convert an endpoint of the chart's PodMonitor to a scrape configuration, as the Prometheus Operator would.

    The first endpoint is that of the agents, and the second is that of the proxies, if they are enabled.
    """
    metadata, spec = pod_monitor["metadata"], pod_monitor["spec"]
    endpoint = spec["podMetricsEndpoints"][index]
    config = {
        "job_name": f"{metadata['namespace']}/{metadata['name']}" + (f"/{endpoint['port']}" if index else ""),
        "scrape_interval": endpoint.get("interval"),
        "scrape_timeout": endpoint.get("scrapeTimeout"),
        "metrics_path": endpoint["path"],
        "scheme": endpoint.get("scheme"),
        "tls_config": _with_files(endpoint.get("tlsConfig", {})) or None,
        "authorization": _with_files(endpoint.get("authorization", {})) or None,
        "kubernetes_sd_configs": [{"role": "pod", "namespaces": {"names": [metadata["namespace"]]}}],
        "relabel_configs": [*_targets(spec["selector"], endpoint["port"]), *_relabelings(endpoint)],
    }
    return {key: value for key, value in config.items() if value is not None}


def _with_files(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a `tlsConfig` or an `authorization`. A reference to a Secret or ConfigMap becomes the path of a file."""
    converted = {}
    for key, value in fields.items():
        if isinstance(value, Mapping):
            folder = "configmaps" if "configMap" in value else "secrets"
            source = value.get("configMap") or value.get("secret") or value
            converted[f"{key.removesuffix('Secret')}_file"] = f"{MOUNTS}/{folder}/{source['name']}/{source['key']}"
        else:
            converted[_snake_case(key)] = value
    return converted


def _snake_case(key: str) -> str:
    return re.sub(r"[A-Z]", lambda letter: f"_{letter[0].lower()}", key)


def _targets(selector: Mapping[str, Any], port: str) -> Iterator[dict[str, Any]]:
    """Yield relabeling rules that keep one target per selected, unfinished pod, and set `namespace` and `pod`."""
    meta = "__meta_kubernetes_"
    yield {"source_labels": [f"{meta}pod_phase"], "regex": "Succeeded|Failed", "action": "drop"}
    alternatives = {each["key"]: "|".join(each["values"]) for each in selector.get("matchExpressions", ())}
    for label, value in (alternatives | selector["matchLabels"]).items():
        name = re.sub(r"\W", "_", label)
        yield {"source_labels": [f"{meta}pod_label_{name}"], "regex": value, "action": "keep"}
    if port == "http":  # unlike the PodMonitor, this file stays as it is when an application takes that name
        yield {"source_labels": [f"{meta}pod_container_port_number"], "regex": "7480", "action": "keep"}
    else:
        yield {"source_labels": [f"{meta}pod_container_port_name"], "regex": port, "action": "keep"}
    yield {"source_labels": [f"{meta}namespace"], "target_label": "namespace"}
    yield {"source_labels": [f"{meta}pod_name"], "target_label": "pod"}


def _relabelings(endpoint: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    for relabeling in endpoint["relabelings"]:
        yield {_snake_case(key): value for key, value in relabeling.items()}


class _Readable(yaml.SafeDumper):
    """A YAML dumper that writes multi-line strings as blocks, and lists of strings on one line."""


_Readable.add_representer(
    str, lambda dumper, text: dumper.represent_scalar("tag:yaml.org,2002:str", text, "|" if "\n" in text else None)
)
_Readable.add_representer(
    list,
    lambda dumper, items: dumper.represent_sequence(
        "tag:yaml.org,2002:seq", items, flow_style=all(isinstance(each, str) for each in items)
    ),
)


HEAD = """\
# Generated from deploy/helm/raftq for the Helm release {0} in the namespace {1}. For another release, run:
#
#     deploy/monitoring/without_operator.py --release NAME --namespace NAMESPACE --values FILE --output FOLDER
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--release", default="raftq")
    parser.add_argument("--namespace", default="raftq")
    parser.add_argument("--values", type=Path, action="append", default=[], metavar="FILE")
    parser.add_argument("--output", type=Path, default=HERE, metavar="FOLDER")
    parser.add_argument("--check", action="store_true")
    options = parser.parse_args()
    files = render(options.release, options.namespace, options.values)
    if options.check:
        return int(any(yaml.safe_load((options.output / name).read_text()) != files[name] for name in files))
    options.output.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        text = yaml.dump(content, Dumper=_Readable, sort_keys=False, width=110)
        (options.output / name).write_text(HEAD.format(options.release, options.namespace) + text)
    return 0


if __name__ == "__main__":
    sys.exit(main())
