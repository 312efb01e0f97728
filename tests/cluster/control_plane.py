"""etcd, the API server, the controller manager and the scheduler. Their timings are Kubernetes' defaults."""

from tests.cluster.certificates import kubeconfig
from tests.cluster.components import Component
from tests.cluster.layout import API_PORT, HOST_IP, PKI, PROGRAMS, RUN, SERVICE_CIDR
from tests.cluster.shell import is_listening, wait

_ETCD_PORT = 23790
_ETCD, _ETCD_PEER = f"http://127.0.0.1:{_ETCD_PORT}", f"http://127.0.0.1:{_ETCD_PORT + 1}"


def start_etcd() -> None:
    Component("etcd").launch(
        *(PROGRAMS / "etcd", "--name=etcd", f"--data-dir={RUN}/etcd", "--unsafe-no-fsync"),
        *(f"--listen-client-urls={_ETCD}", f"--advertise-client-urls={_ETCD}"),
        *(f"--listen-peer-urls={_ETCD_PEER}", f"--initial-advertise-peer-urls={_ETCD_PEER}"),
        *(f"--initial-cluster=etcd={_ETCD_PEER}", "--logger=zap", "--log-level=warn"),
    )
    wait("etcd", lambda: is_listening("127.0.0.1", _ETCD_PORT))


def start_api_server() -> None:
    Component("apiserver").launch(
        *(PROGRAMS / "kube-apiserver", f"--etcd-servers={_ETCD}", f"--service-cluster-ip-range={SERVICE_CIDR}"),
        *(f"--bind-address={HOST_IP}", f"--advertise-address={HOST_IP}", f"--secure-port={API_PORT}"),
        *("--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction", "--allow-privileged=true"),
        f"--client-ca-file={PKI}/ca.crt",
        f"--tls-cert-file={PKI}/apiserver.crt",
        f"--tls-private-key-file={PKI}/apiserver.key",
        f"--kubelet-certificate-authority={PKI}/ca.crt",
        f"--kubelet-client-certificate={PKI}/kubelet-client.crt",
        f"--kubelet-client-key={PKI}/kubelet-client.key",
        "--kubelet-preferred-address-types=InternalIP",
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
        f"--service-account-key-file={PKI}/service-accounts.key",
        f"--service-account-signing-key-file={PKI}/service-accounts.key",
        *("--profiling=false", "--v=1"),
    )


def _start_controller(name: str, *options: str) -> None:
    program = f"kube-{name}"
    common = f"--kubeconfig={kubeconfig(program)}", "--secure-port=0", "--v=1"
    Component(name).launch(PROGRAMS / program, *common, *options)


def start_controller_manager(*options: str) -> None:
    _start_controller(
        *("controller-manager", "--use-service-account-credentials=true", f"--flex-volume-plugin-dir={RUN}/plugins"),
        *(f"--root-ca-file={PKI}/ca.crt", f"--service-account-private-key-file={PKI}/service-accounts.key"),
        *(f"--cluster-signing-cert-file={PKI}/ca.crt", f"--cluster-signing-key-file={PKI}/ca.key", *options),
    )


def start_scheduler() -> None:
    _start_controller("scheduler")
