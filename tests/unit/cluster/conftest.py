"""A machine that consists of temporary folders, so that these tests never touch a real cluster."""

import pytest

from tests.cluster import (
    base_images,
    cgroups,
    components,
    faults,
    host,
    images,
    lifecycle,
    network,
    nodes,
    requirements,
    shell,
)
from tests.cluster.layout import HOME


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """Return the root folder of that machine. The cluster's folder is `home`."""
    for module in (base_images, components, faults, host, images, lifecycle, requirements, shell):
        for name, value in list(vars(module).items()):
            if isinstance(value, type(HOME)) and value.is_relative_to(HOME):
                monkeypatch.setattr(module, name, tmp_path / "home" / value.relative_to(HOME))
            elif isinstance(value, type(HOME)):
                monkeypatch.setattr(module, name, tmp_path / value.relative_to("/"))
    monkeypatch.setattr(lifecycle, "_SUPERVISOR", components.Component("supervisor"))
    monkeypatch.setattr(cgroups, "ROOT", tmp_path / "cgroup")
    monkeypatch.setattr(network, "remove", lambda: None)
    monkeypatch.setattr(network, "existing", list)
    monkeypatch.setattr(nodes, "power_off", lambda node: None)
    monkeypatch.setattr(host, "mounts", list)
    monkeypatch.setattr(host, "_unmount", lambda point: None)
    cgroups.ROOT.mkdir()
    for name in ("fs/inotify/max_user_instances", "fs/inotify/max_user_watches"):
        shell.write(tmp_path / "proc/sys" / name, "128")
    shell.write(tmp_path / "proc/sys/kernel/random/boot_id", "first boot")
    shell.write(tmp_path / "home/lifecycle.lock", "")
    return tmp_path
