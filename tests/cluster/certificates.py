"""The cluster's certificate authority, certificates and kubeconfig files."""

import base64
from collections.abc import Sequence
from pathlib import Path

from tests.cluster.layout import API_PORT, API_SERVICE_IP, CONF, HOST_IP, KUBECONFIG, NODES, PKI
from tests.cluster.shell import sh, write

_CLIENTS = {
    "admin": "/O=system:masters/CN=admin",
    "kubelet-client": "/O=system:masters/CN=kube-apiserver-kubelet-client",
    "coredns": "/CN=system:coredns",
    "kube-controller-manager": "/CN=system:kube-controller-manager",
    "kube-scheduler": "/CN=system:kube-scheduler",
    "kube-proxy": "/CN=system:kube-proxy",
}


def kubeconfig(user: str) -> Path:
    return KUBECONFIG if user == "admin" else CONF / f"{user}.kubeconfig"


def create() -> None:
    PKI.mkdir(parents=True, mode=0o700)
    write(PKI / "openssl.cnf", "[req]\ndistinguished_name = name\n[name]\n")
    _issue("ca", "/CN=raftq-cluster", ["basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign,cRLSign"])
    names = [f"DNS:kubernetes{each}" for each in ("", ".default", ".default.svc", ".default.svc.cluster.local")]
    _sign("apiserver", "/CN=kube-apiserver", *names, f"IP:{HOST_IP}", f"IP:{API_SERVICE_IP}", "IP:127.0.0.1")
    for name, subject in _CLIENTS.items():
        _sign(name, subject)
    for node in NODES.values():
        _sign(node.name, f"/O=system:nodes/CN=system:node:{node.name}", f"DNS:{node.name}", f"IP:{node.address}")
    for user in (*_CLIENTS, *NODES):
        _write_kubeconfig(user)
    sh("openssl", "genpkey", "-algorithm", "RSA", "-out", PKI / "service-accounts.key")


def _sign(name: str, subject: str, *alternative_names: str) -> None:
    extensions = [
        "basicConstraints=critical,CA:FALSE",
        "keyUsage=critical,digitalSignature,keyEncipherment",
        "extendedKeyUsage=serverAuth,clientAuth",
        *([f"subjectAltName={','.join(alternative_names)}"] if alternative_names else []),
    ]
    _issue(name, subject, extensions, "-CA", PKI / "ca.crt", "-CAkey", PKI / "ca.key")


def _issue(name: str, subject: str, extensions: Sequence[str], *options: object) -> None:
    sh(
        *("openssl", "req", "-config", PKI / "openssl.cnf", "-x509", "-days", "3650", "-subj", subject),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"),
        *("-keyout", PKI / f"{name}.key", "-out", PKI / f"{name}.crt"),
        *(word for each in extensions for word in ("-addext", each)),
        *options,
    )


def _write_kubeconfig(user: str) -> None:
    def encoded(name: str) -> str:
        return base64.b64encode((PKI / name).read_bytes()).decode()

    cluster = {"server": f"https://{HOST_IP}:{API_PORT}", "certificate-authority-data": encoded("ca.crt")}
    credentials = {"client-certificate-data": encoded(f"{user}.crt"), "client-key-data": encoded(f"{user}.key")}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "raftq",
        "contexts": [{"name": "raftq", "context": {"cluster": "raftq", "user": user}}],
        "clusters": [{"name": "raftq", "cluster": cluster}],
        "users": [{"name": user, "user": credentials}],
    }
    write(kubeconfig(user), config, 0o600)
