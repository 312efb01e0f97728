"""Decides how the image reaches the nodes: through a registry, by loading it, or because they already see it."""

import re
from collections.abc import Sequence
from typing import NamedTuple
from urllib.parse import urlsplit

from deploy.commands import Refused, capture, warn
from deploy.install.cluster import Context, LocalCluster, Object
from deploy.install.options import Options

_DESKTOP_CONTEXT = re.compile(r"docker-desktop|orbstack|rancher-desktop|colima(-.+)?")
"""Colima appends the name of any profile other than the default."""
_ALTERNATIVES = (
    "specify a registry that the nodes can pull from (make deploy IMAGE=registry.example.org/raftq), "
    "or add LOAD=0 if the nodes see the images that you build"
)


class Delivery(NamedTuple):
    title: str
    needs_confirmation: bool
    """Whether something outside this machine may be changed."""
    load_into: LocalCluster | None = None


def choose_delivery(options: Options, context: Context, builder: str, nodes: Sequence[Object]) -> Delivery:
    """Return how to deliver the image. `nodes` is empty if they are unknown. Raises `Refused` if there is no way."""
    if options.image.in_registry:
        # Ask even for a local cluster, because an IMAGE variable left in the shell could overwrite another image.
        return Delivery("Pushing the image", needs_confirmation=True)
    local = context.looks_like
    if not options.load:
        is_local = local is not None and local.check(context.server) is None
        return Delivery("Not loading the image, because of LOAD=0", needs_confirmation=not is_local)
    if local:
        if problem := local.check(context.server):
            raise Refused(f"{problem}, so the image cannot be loaded: fix that problem, {_ALTERNATIVES}")
        title = f"Loading the image into the {local.tool} cluster {local.name}"
        return Delivery(title, needs_confirmation=False, load_into=local)
    if not _DESKTOP_CONTEXT.fullmatch(context.name):
        raise Refused(f"the context {context.name} is not recognized as a cluster on this machine, so {_ALTERNATIVES}")
    _check_shared_engine(context, builder, nodes)
    is_local = bool(nodes) or urlsplit(context.server).hostname in ("127.0.0.1", "::1", "localhost")
    return Delivery("Not loading the image, because the node uses Docker's images", needs_confirmation=not is_local)


def _check_shared_engine(context: Context, builder: str, nodes: Sequence[Object]) -> None:
    """Raise `Refused` if the node of a desktop product cannot see the images of the builder."""
    if builder != "docker":
        raise Refused(f"{context.name} does not see the images of {builder}: make `docker info` work, {_ALTERNATIVES}")
    if not nodes:
        warn(f"cannot list the nodes, so {context.name} is assumed to use the Docker engine")
        return
    if len(nodes) > 1 or not nodes[0]["status"]["nodeInfo"]["containerRuntimeVersion"].startswith("docker://"):
        raise Refused(
            f"the cluster {context.name} is not a single node with the Docker engine, so it may not see your images: "
            f"create another cluster with `kind create cluster`, {_ALTERNATIVES}"
        )
    engine, node = capture("docker", "info", "--format", "{{.Name}}").stdout.strip(), nodes[0]["metadata"]["name"]
    if engine and engine.lower() != node:
        warn(
            f"docker builds on the host {engine}, but the node is {node}: "
            "if the pods cannot find the image, select the node's engine with `docker context use`"
        )
