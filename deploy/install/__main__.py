"""`make deploy`: builds the image, makes it available to the cluster, and installs or upgrades the chart.

docs/install.md describes the variables. The tools and the cluster are checked before the image is built, and
nothing outside this machine is changed unless the user confirms it.
"""

import os
import shlex
import shutil
import sys

from deploy.commands import Refused, find_builder
from deploy.install import image
from deploy.install.cluster import Context, LocalCluster, check_reachable, current_context, node_architectures
from deploy.install.helm_release import NAME, check_helm_version, install_or_upgrade
from deploy.install.options import ImageName, Options

_INSTRUCTIONS = {"kubectl": "https://kubernetes.io/docs/tasks/tools/", "helm": "https://helm.sh/docs/intro/install/"}


def deploy(options: Options) -> None:
    """Build the image from the working tree, and install or upgrade the Helm release with it. Raises `Refused`."""
    for program, instructions in _INSTRUCTIONS.items():
        if shutil.which(program) is None:
            raise Refused(f"{program} is not on the PATH: install it ({instructions})")
    check_helm_version()
    context = current_context()
    print(f"kubectl context: {context.name} ({context.server})")
    print(f"Helm release:    {NAME} in the namespace {options.namespace}")
    if options.helm_options:
        print(f"Helm options:    {shlex.join(options.helm_options)}")
    print(f"Image:           {options.image}", flush=True)
    check_reachable(context)
    local = None if options.image.in_registry else _local_cluster(context)
    builder = find_builder(needs_buildx=False)
    if local is None and not options.confirmed:
        _ask_for_confirmation(context, options)

    _step(1, f"Building the image with {builder}")
    unique = image.build(builder, options.image, node_architectures(context), options.builder_options)
    _deliver(builder, options, unique, local)
    _step(3, f"Installing or upgrading the chart with the image {unique}")
    release = install_or_upgrade(context, options.namespace, unique, options.helm_options)
    _step(4, "Waiting for the pods")
    release.replace_stuck_pods()
    release.wait_for_rollout()
    print(f"\n{release.pods_with_roles()}\n{release.next_steps()}")


def _deliver(builder: str, options: Options, unique: ImageName, load_into: LocalCluster | None) -> None:
    """Load or push the image under both names. The Helm release uses the unique name, and the examples the other."""
    _step(
        2, f"Loading the image into the {load_into.tool} cluster {load_into.name}" if load_into else "Pushing the image"
    )
    for name in (unique, options.image):
        if load_into:
            image.load(builder, name, load_into)
        else:
            image.push(builder, name, plain_http=options.plain_http)


def _local_cluster(context: Context) -> LocalCluster:
    """Return the cluster into which an image without a registry is loaded. Raises `Refused` if it is not local."""
    use_registry = "specify a registry that the nodes can pull from: make deploy IMAGE=registry.example.org/raftq"
    if context.looks_like is None:
        raise Refused(f"the context {context.name} is not recognized as kind, minikube or k3d, so {use_registry}")
    if problem := context.looks_like.check(context.server):
        raise Refused(f"{problem}, so the image cannot be loaded: fix that problem, or {use_registry}")
    return context.looks_like


def _ask_for_confirmation(context: Context, options: Options) -> None:
    """Ask the user to confirm the push and the installation. Raises `Refused` if the user does not confirm.

    This applies even to a local cluster, because an IMAGE variable left in the shell could overwrite another image.
    """
    plan = f"{options.image}, and deploy it to the namespace {options.namespace} of the context {context.name}"
    if not sys.stdin.isatty():
        raise Refused(f"cannot ask for confirmation without a terminal: add YES=1 to push {plan}")
    try:
        answer = input(f"\nPush {plan}? [y/N] ")
    except EOFError:
        answer = ""
    if answer.strip().lower() not in ("y", "yes"):
        raise Refused("cancelled; nothing was changed")


def _step(number: int, title: str) -> None:
    print(f"\n[{number}/4] {title}", flush=True)


if __name__ == "__main__":
    try:
        deploy(Options.read(os.environ))
    except Refused as refused:
        sys.exit(f"make deploy: {refused}")
    except KeyboardInterrupt:
        print("\nmake deploy: interrupted; it is safe to run it again", file=sys.stderr)
        sys.exit(130)
