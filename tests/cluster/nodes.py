"""The containerd, kubelet and kube-proxy of each node."""

import os
import shutil
import signal
import sys
from pathlib import Path

from tests.cluster import base_images, cgroups, containers, host
from tests.cluster.certificates import kubeconfig
from tests.cluster.components import Component, send
from tests.cluster.images import REGISTRY_HOSTS
from tests.cluster.layout import CONF, DNS_SERVICE_IP, EDGE, HOST_IP, NODES, PKI, POD_CIDR, PROGRAMS, Node
from tests.cluster.shell import Failure, sh, wait, write

_CONTAINERD = """version = 2
root = "{node.folder}/containerd"
state = "{node.folder}/state"
disabled_plugins = [
  "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs",
  "io.containerd.snapshotter.v1.devmapper", "io.containerd.tracing.processor.v1.otlp",
  "io.containerd.internal.v1.tracing", "io.containerd.internal.v1.opt", "io.containerd.internal.v1.restart",
]
[grpc]
  address = "{node.socket}"
[debug]
  address = "{node.folder}/debug.sock"
  level = "warn"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause_image}"
  netns_mounts_under_state_dir = true
  restrict_oom_score_adj = true
  stats_collect_period = 60
  registry.config_path = "{registry_hosts}"
  cni.bin_dir = "/usr/lib/cni"
  cni.conf_dir = "{node.folder}/cni"
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "overlayfs"
    default_runtime_name = "runc"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        SystemdCgroup = false
        Root = "{node.folder}/runc"
"""
_PROXY_HEALTH = "127.0.0.1:10256"


def part(node: Node, name: str) -> Component:
    """Return a node's `containerd`, `kubelet`, `proxy` or `policies`."""
    return Component(f"{node.name}-{name}")


def start_containerd(node: Node) -> None:
    node.folder.mkdir(parents=True)
    base_images.copy_store(node.folder / "containerd")
    addresses = {
        "type": "host-local",
        "dataDir": str(node.assigned_addresses.parent),
        "ranges": [[{"subnet": node.pod_subnet}]],
        "routes": [{"dst": "0.0.0.0/0"}],
    }
    plugins = [{"type": "ptp", "ipMasq": False, "ipam": addresses}]
    write(node.folder / "cni" / "10-raftq.conflist", {"cniVersion": "0.4.0", "name": node.name, "plugins": plugins})
    config = _CONTAINERD.format(node=node, pause_image=base_images.PAUSE_IMAGE, registry_hosts=REGISTRY_HOSTS)
    part(node, "containerd").launch("containerd", "--config", write(node.folder / "containerd.toml", config), node=node)


def start_kubelet(node: Node) -> None:
    memory_mib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 20
    share_mib = max(1024, (memory_mib - 4096) // len(NODES))
    config = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": node.address,
        "authentication": {"x509": {"clientCAFile": str(PKI / "ca.crt")}},
        "tlsCertFile": str(PKI / f"{node.name}.crt"),
        "tlsPrivateKeyFile": str(PKI / f"{node.name}.key"),
        "containerRuntimeEndpoint": f"unix://{node.socket}",
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": node.cgroup,
        "failCgroupV1": False,
        "failSwapOn": False,
        "clusterDNS": [DNS_SERVICE_IP],
        "clusterDomain": "cluster.local",
        "resolvConf": str(write(CONF / "resolv.conf", f"nameserver {HOST_IP}\n")),
        "podLogsDir": str(node.folder / "logs"),
        "volumePluginDir": str(node.folder / "plugins"),
        "serializeImagePulls": False,
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "100Mi"},
        "systemReserved": {"memory": f"{memory_mib - share_mib}Mi"},
        "volumeStatsAggPeriod": "-1s",
        "maxPods": 60,
        "logging": {"verbosity": 1},
    }
    part(node, "kubelet").launch(
        *(PROGRAMS / "kubelet", f"--config={write(CONF / f'{node.name}-kubelet.json', config)}"),
        *(f"--kubeconfig={kubeconfig(node.name)}", f"--root-dir={node.folder}/kubelet"),
        *(f"--hostname-override={node.name}", f"--node-ip={node.address}"),
        f"--node-labels=topology.kubernetes.io/zone=zone-{node.number},topology.kubernetes.io/region=local",
        node=node,
    )


def configure_proxy(node: Node, min_sync_period_s: float = 1.0) -> Path:
    config = {
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "iptables",
        "iptables": {"minSyncPeriod": f"{min_sync_period_s}s"},
        "clientConnection": {"kubeconfig": str(kubeconfig("kube-proxy"))},
        "clusterCIDR": POD_CIDR,
        "hostnameOverride": next(iter(NODES)) if node == EDGE else node.name,  # kube-proxy needs a Node object
        "healthzBindAddress": _PROXY_HEALTH,
        "conntrack": {"maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
    }
    return write(CONF / f"{node.name}-proxy.json", config)


def start_proxy(node: Node) -> None:
    part(node, "proxy").launch(PROGRAMS / "kube-proxy", f"--config={configure_proxy(node)}", "--v=1", node=node)


def wait_proxy_synced(node: Node) -> None:
    script = (
        f"import http.client, json; client = http.client.HTTPConnection('{_PROXY_HEALTH}'); "
        "client.request('GET', '/livez'); assert not json.load(client.getresponse())['lastUpdated'].startswith('0001')"
    )
    wait(f"the kube-proxy of {node.name}", lambda: _succeeds(node, sys.executable, "-c", script), every_s=0.1)


def _succeeds(node: Node, *words: object) -> bool:
    try:
        sh(*words, node=node)
    except Failure:
        return False
    return True


def power_off(node: Node) -> None:
    """Kill the components and containers of a node."""
    for name in ("kubelet", "proxy", "containerd"):
        part(node, name).stop()

    def kill_remaining() -> set[int]:
        remaining = cgroups.pids(node.cgroup) | containers.shims(node)
        send(remaining, signal.SIGKILL)
        return remaining

    wait(f"the processes of {node.name} to exit", lambda: not kill_remaining())
    for path in node.bundles.glob("*/address"):  # the shims' sockets are outside the node's folder
        Path(path.read_text().strip().removeprefix("unix://")).unlink(missing_ok=True)


def reboot(node: Node) -> None:
    """Start a node that is powered off, with its old disk."""
    for name in ("state", "kubelet", "runc"):
        host.unmount_below(node.folder / name)
    for name in ("state", "runc"):
        shutil.rmtree(node.folder / name, ignore_errors=True)
    part(node, "containerd").start()
    wait(f"the containerd of {node.name}", lambda: _succeeds(node, "ctr", "--address", node.socket, "version"))
    part(node, "kubelet").start()
    part(node, "proxy").start()
