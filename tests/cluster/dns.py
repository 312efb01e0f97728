"""CoreDNS, which runs on this machine behind the Service `kube-dns`. It knows only the cluster's own names.

Like the DNS of many real clusters, it caches answers for 30 seconds, including the answer that a name does not exist.
"""

import socket

from tests.cluster import api
from tests.cluster.certificates import kubeconfig
from tests.cluster.components import Component
from tests.cluster.layout import CONF, DNS_SERVICE_IP, HOST_IP, PROGRAMS
from tests.cluster.shell import write

_COREFILE = f""".:53 {{
    bind {HOST_IP}
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {{
        kubeconfig {kubeconfig("coredns")}
        pods insecure
        ttl 30
    }}
    cache 30
}}
"""


def start() -> None:
    rbac, account = "rbac.authorization.k8s.io", {"name": "system:coredns"}
    rules = [
        {"apiGroups": [""], "resources": ["services", "pods", "namespaces"], "verbs": ["list", "watch"]},
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]},
    ]
    service = {"name": "kube-dns", "namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}}
    ports = [{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53, "protocol": "TCP"}]
    api.create(
        {"apiVersion": f"{rbac}/v1", "kind": "ClusterRole", "metadata": account, "rules": rules},
        {
            "apiVersion": f"{rbac}/v1",
            "kind": "ClusterRoleBinding",
            "metadata": account,
            "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", **account},
            "subjects": [{"apiGroup": rbac, "kind": "User", **account}],
        },
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": service,
            "spec": {"clusterIP": DNS_SERVICE_IP, "ports": ports},
        },
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": service | {"labels": {"kubernetes.io/service-name": "kube-dns"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": [HOST_IP], "conditions": {"ready": True}}],
            "ports": ports,
        },
    )
    Component("dns").launch(PROGRAMS / "coredns", "-conf", write(CONF / "Corefile", _COREFILE))


def is_working() -> bool:
    """Return whether the Service answers a query for the API server's address (RFC 1035, section 4.1)."""
    header, type_a = bytes.fromhex("1234 0100 0001 0000 0000 0000"), bytes.fromhex("0001 0001")
    name = b"".join(bytes([len(each)]) + each for each in b"kubernetes.default.svc.cluster.local.".split(b"."))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(0.3)
        try:
            client.sendto(header + name + type_a, (DNS_SERVICE_IP, 53))
            return int.from_bytes(client.recv(512)[6:8]) > 0  # the number of answers
        except OSError:
            return False
