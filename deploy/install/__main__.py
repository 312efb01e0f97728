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
from deploy.install.cluster import Context, check_reachable, current_context, list_nodes
from deploy.install.delivery import choose_delivery
from deploy.install.helm_release import check_helm_version, install_or_upgrade
from deploy.install.helm_upgrade import NAME
from deploy.install.options import ImageName, Options
from deploy.install.preflight import Plan, plan_installation
from raftq_k8s.cli.common.values_file import MERGE, value_lines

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
    builder, nodes = find_builder(needs_buildx=False), list_nodes(context)
    delivery = choose_delivery(options, context, builder, nodes)
    plan = plan_installation(context, options, nodes)
    if plan.notice:
        print(f"\n{plan.notice}", flush=True)
    if delivery.needs_confirmation and not options.confirmed:
        _ask_for_confirmation(context, options)

    _step(1, f"Building the image with {builder}")
    architectures = {node["status"]["nodeInfo"]["architecture"] for node in nodes}
    unique = image.build(builder, options.image, architectures, options.builder_options)
    _step(2, delivery.title)
    names = (unique, options.image)  # the Helm release uses the unique name, and the examples the other
    if delivery.load_into:
        image.load(builder, names, delivery.load_into)
    elif options.image.in_registry:
        for name in names:
            image.push(builder, name, plain_http=options.plain_http)
    _step(3, f"Installing or upgrading the chart with the image {unique}")
    reminder = _values_reminder(options, plan, unique)
    try:
        release = install_or_upgrade(plan.upgrade, unique)
        _step(4, "Waiting for the pods")
        release.replace_stuck_pods()
        release.wait_for_rollout()
        print(f"\n{release.pods_with_roles()}\n{release.next_steps()}")
        if plan.notice:  # again, because the output of the build has pushed it off the screen
            print(f"\n{plan.notice}")
    finally:  # the Helm release can have the new image even after a failure or Ctrl-C
        print(f"\n{reminder}", flush=True)


def _values_reminder(options: Options, plan: Plan, image: ImageName) -> str:
    """Return the lines that the user's values file needs to keep what this run sets. Call it before the upgrade."""
    values = [f"image.repository={image.repository}", f'image.tag="{image.tag}"', *plan.chosen_values]
    if plan.upgrade.replaces_digest():  # a digest that stays in the file would override the tag
        values.append('image.digest=""')
    text = [f"{MERGE}.", "A helm upgrade without them can return to another image."]
    if options.helm_options:
        text.append("The file also needs any values that you passed in ARGS.")
    return "\n".join([*text, "", *value_lines(values)])


def _ask_for_confirmation(context: Context, options: Options) -> None:
    """Ask the user to confirm the installation and any push. Raises `Refused` if the user does not confirm."""
    verb = "push" if options.image.in_registry else "build"
    plan = f"{options.image}, and deploy it to the namespace {options.namespace} of the context {context.name}"
    if not sys.stdin.isatty():
        raise Refused(f"cannot ask for confirmation without a terminal: add YES=1 to {verb} {plan}")
    try:
        answer = input(f"\n{verb.capitalize()} {plan}? [y/N] ")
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
