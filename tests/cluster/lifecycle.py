"""Prepares, starts, supervises and removes the cluster."""

import os
import shutil
import time
from contextlib import suppress

from tests.cluster import (
    api,
    base_images,
    certificates,
    cgroups,
    control_plane,
    dns,
    host,
    images,
    network,
    nodes,
    programs,
    requirements,
    volumes,
)
from tests.cluster.components import Component
from tests.cluster.layout import COMMAND, NAMESPACES, NODES, READY, RUN
from tests.cluster.shell import Failure, lock, say, together, wait

_SUPERVISOR = Component("supervisor")


def is_running() -> bool:
    return READY.exists() and host.may_have_cluster() and _SUPERVISOR.pid is not None


def prepare() -> None:
    """Install and build whatever the cluster needs and the cache lacks."""
    programs.install_debian_packages(requirements.missing_packages())
    programs.install_conda_packages()
    together(programs.install_policies, base_images.build)


def start() -> None:
    if RUN.exists():
        say("removing the remains of an earlier cluster")
        remove()
    prepare()
    say("starting the control plane")
    os.umask(0o022)  # pods of any user must be able to enter their volumes
    host.prepare()
    cgroups.create()
    together(network.create, certificates.create, control_plane.start_etcd)
    control_plane.start_api_server()
    for node in NODES.values():
        nodes.start_containerd(node)
    api.wait_ready()
    say("starting the nodes")
    control_plane.start_controller_manager()
    control_plane.start_scheduler()
    for node in NODES.values():
        nodes.start_kubelet(node)
    together(dns.start, volumes.create)
    for node in NAMESPACES:
        nodes.start_proxy(node)
    _SUPERVISOR.launch(*COMMAND, "supervise")
    wait("the nodes to be Ready", lambda: len(api.ready_nodes()) == len(NODES), 180, 0.2)
    wait("DNS", dns.is_working, 120, 0.1)
    wait("the default ServiceAccount", lambda: api.exists("/api/v1/namespaces/default/serviceaccounts/default"))
    READY.touch()


def supervise() -> None:
    """Restart components that have exited, as systemd would, and recycle volumes. This runs until `remove`."""
    while True:
        time.sleep(2)
        try:
            _restart_crashed()
            volumes.recycle()
        except OSError as error:  # without its supervisor, the cluster would count as not running
            with suppress(OSError):  # the disk may be full
                print(time.strftime("%X"), error, flush=True)


def _restart_crashed() -> None:
    with lock("faults"):  # a fault may be stopping or starting the same component
        for component in Component.all():
            if component.has_crashed:
                print(time.strftime("%X"), "restarting", component.name, flush=True)
                component.start()


def remove() -> None:
    """Undo everything that `start` did, even if it did not finish. Raises `Failure` if anything remains."""
    if host.may_have_cluster():  # otherwise, the network and the cgroups belong to a cluster with another folder
        with lock("faults"):  # wait until neither a fault nor the supervisor is starting a component
            READY.unlink(missing_ok=True)
            _SUPERVISOR.stop()
        for component in Component.all():
            component.stop()
        for node in NODES.values():
            nodes.power_off(node)
        host.unmount_below(RUN)
        network.remove()
        cgroups.remove()
        if remains := [*host.mounts_below(RUN), *network.existing(), *cgroups.existing()]:
            raise Failure(f"cannot remove {', '.join(map(str, remains))}; end what uses them, and try again")
    if RUN.exists():
        host.restore()
        shutil.rmtree(RUN)
    host.unmount_below(images.STORAGE)  # buildah leaves its storage mounted
