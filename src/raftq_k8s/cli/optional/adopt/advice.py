"""The steps that the user takes to adopt a Deployment that a tool such as Helm manages.

Each step is a Kustomize patch. A patch also works for a chart that has no value for the container's command or that
forbids two replicas. The tools differ only in where the patch goes, which the first step explains.
"""

import re
import textwrap
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from raftq_k8s.cli.optional.adopt.patches import Manifest, merge
from raftq_k8s.cli.optional.adopt.plan import Advice, Step
from raftq_k8s.kube.yaml_text import as_yaml

_PAUSED_REPLICAS: Final = "autoscaling.keda.sh/paused-replicas"
_API_VERSIONS: Final = {"Deployment": "apps/v1", "ScaledObject": "keda.sh/v1alpha1"}
_CODE: Final = "    "
"""Indentation of the commands and the YAML in a step."""

# The commands have no here-document, so that they also work if they are copied with their indentation. The rendered
# chart can contain Secrets, so the script does not leave it in a folder that the user commits.
_POST_RENDERER: Final = r"""mkdir -p FOLDER
printf '%s\n' '#!/bin/sh -e
work=$(mktemp -d); clean() { rm -r "$work"; }; trap clean EXIT
cp "$(dirname "$0")"/*_*.yaml "$work"; cd "$work"; cat > chart.yaml; list=
for file in *_*.yaml; do
  id=${file%.yaml}; list="$list{path: $file, target: {kind: ${id%_*}, name: \"${id#*_}\"}},"
done
echo "{resources: [chart.yaml], patches: [$list]}" > kustomization.yaml
kubectl kustomize' > FOLDER/render
chmod +x FOLDER/render
echo '{apiVersion: v1, type: postrenderer/v1, name: FOLDER, version: 1.0.0, runtime: subprocess,
  runtimeConfig: {platformCommand: [{command: "${HELM_PLUGIN_DIR}/render"}]}}' > FOLDER/plugin.yaml"""
"""Commands that create a post-renderer, which applies each file `KIND_NAME.yaml` in its folder as a patch.

Helm accepts only one post-renderer, so all singletons of a Helm release share the folder.
"""


class _Target(NamedTuple):
    kind: str
    name: str

    def patch(self, fields: Manifest) -> Manifest:
        """Return these fields as a patch that Kustomize accepts. Like many sources, it has no namespace."""
        metadata = {"name": self.name, **fields.get("metadata", {})}
        header = {"apiVersion": _API_VERSIONS[self.kind], "kind": self.kind, "metadata": metadata}
        return header | {field: value for field, value in fields.items() if field not in header}


class _Delivery(NamedTuple):
    """How the patches reach the cluster."""

    setup: str = ""
    """Instructions that precede the first step."""
    folder: str = ""
    """Folder of the Helm post-renderer, if one is used."""

    def step(self, text: str, target: _Target, fields: Manifest) -> Step:
        place = f". Save this patch as {self.folder}/{target.kind}_{target.name}.yaml, and deploy it"
        return Step(f"{text}{place if self.folder else ''}:", target.patch(fields))


def plan_steps(deployment: Manifest, patch: Manifest, writer: str, scaler: str | None) -> Iterator[Step]:
    """Yield the steps that apply `patch` to a Deployment that `writer` manages, without running the program twice.

    `scaler` is the name of the Deployment's KEDA ScaledObject, if it has one.
    """
    workload = _Target("Deployment", deployment["metadata"]["name"])
    patch = _in_order(deployment, patch)
    if scaler is None:
        delivery = _choose_delivery(deployment, writer, [workload])
        text = "Scale the Deployment to 0, and wait until all of its pods have terminated"
        stop = delivery.step(text, workload, {"spec": {"replicas": 0}})
        rest = [delivery.step("Add raftq run to the Deployment, and scale it up again", workload, patch)]
    else:
        scaled = _Target("ScaledObject", scaler)
        delivery = _choose_delivery(deployment, writer, [scaled, workload])
        text = f"Pause the ScaledObject {scaler}, and wait until all pods have terminated"
        stop = delivery.step(text, scaled, {"metadata": {"annotations": {_PAUSED_REPLICAS: "0"}}})
        kept = {field: value for field, value in patch["spec"].items() if field != "replicas"}
        resume = {"metadata": {"annotations": {_PAUSED_REPLICAS: None}}, "spec": {"minReplicaCount": 2}}
        text = f"Resume the ScaledObject {scaler} to start the pods again. The annotation of step 1 must be removed"
        rest = [
            delivery.step("Add raftq run to the Deployment", workload, patch | {"spec": kept}),
            delivery.step(text, scaled, resume),
        ]
    yield stop._replace(text=f"{delivery.setup}\n\n{stop.text}".lstrip())
    yield from rest
    yield Step(
        "Run raftq adopt again, and leave out `--` and everything after it. This deletes the old ReplicaSets, so "
        "that kubectl rollout undo cannot start the program without raftq run. Do not revert these steps with "
        "kubectl rollout undo, helm rollback or git revert, because two instances of the program could run."
    )


def plan_update_step(deployment: Manifest, patch: Manifest) -> Step:
    """Return the step that applies `patch` to a managed Deployment that already uses `raftq run`."""
    text = "Update raftq run. An ordinary rollout is safe, because the program still runs in only one pod at a time"
    return _Delivery().step(text, _Target("Deployment", deployment["metadata"]["name"]), patch)


def _in_order(deployment: Manifest, patch: Manifest) -> Manifest:
    """Return `patch` with the names of the containers that precede the patched one.

    Kustomize moves the elements that a patch names to the front of their list. The order of the containers decides
    which one starts first, and which one is the default of `kubectl logs`.
    """
    template = patch["spec"]["template"]
    patched = template["spec"]["containers"]
    names = (each["name"] for each in deployment["spec"]["template"]["spec"]["containers"])
    earlier = [{"name": name} for name in takewhile(lambda name: name != patched[0]["name"], names)]
    pod = template["spec"] | {"containers": [*earlier, *patched]}
    return patch | {"spec": patch["spec"] | {"template": template | {"spec": pod}}}


def _choose_delivery(deployment: Manifest, writer: str, targets: Sequence[_Target]) -> _Delivery:
    """Explain how the tool that `writer` names applies a patch to each of the `targets`."""
    tool = writer.partition(" (")[0]
    if tool == "Helm":
        return _post_renderer(deployment["metadata"])
    patches = [{"target": each._asdict(), "patch": f"PATCH OF THE {each.kind.upper()}\n"} for each in targets]
    shared = "If the source has objects with this name in several namespaces, add the namespace to the target."
    if tool == "Flux" and "helm.toolkit.fluxcd.io/name" in (deployment["metadata"].get("labels") or {}):
        return _inline("HelmRelease", {"postRenderers": [{"kustomize": {"patches": patches}}]})
    if tool == "Flux":
        return _inline("Flux Kustomization", {"patches": patches}, shared)
    if tool == "Argo CD":
        needs = (
            "These patches work only if the Application's source is a folder with a kustomization.yaml. If you use a "
            "Helm chart, list it in that file under helmCharts, and set kustomize.buildOptions to --enable-helm in the "
            "ConfigMap argocd-cm."
        )
        return _inline("Application", {"source": {"kustomize": {"patches": patches}}}, needs, shared)
    return _Delivery()


def _inline(kind: str, spec: Manifest, *remarks: str) -> _Delivery:
    """Explain how to add the patches to an object of this kind, in which `spec` shows their place."""
    introduction = (
        f"Make the changes of each step in the manifests, or add the step's patch to the {kind} as shown below. If "
        "an earlier step has added a patch for the same object, replace that patch. Keep the patches after the last "
        "step."
    )
    code = textwrap.indent(as_yaml({"spec": spec}), _CODE)
    return _Delivery("\n\n".join(filter(None, [introduction, code, " ".join(remarks)])))


def _post_renderer(metadata: Manifest) -> _Delivery:
    release = (metadata.get("annotations") or {}).get("meta.helm.sh/release-name", metadata["name"])
    folder = re.sub(r"[^a-z0-9]", "-", f"raftq-{metadata['namespace']}-{release}")  # also the name of the plugin
    paragraphs = [
        "If the chart is your own, make the changes of each step in its templates. If you already use a post-renderer, "
        "add the patches to it. Otherwise, create this post-renderer next to your values file:",
        textwrap.indent(_POST_RENDERER.replace("FOLDER", folder), _CODE),
        "To deploy a patch, run your usual helm upgrade command with the same chart version and values, and add an "
        "option:\n"
        f"With Helm 3, add `--post-renderer ./{folder}/render`.\n"
        f"With Helm 4, run `helm plugin install ./{folder}` once on each machine, and add `--post-renderer {folder}`.",
        "Warning: Every later helm upgrade needs this option too, also in CI. Without it, Helm removes raftq run, and "
        "two instances of the program may run during the rollout.",
    ]
    return _Delivery("\n\n".join(paragraphs), folder)


def draw_advice(title: str, advice: Advice) -> str:
    """Return the steps and the notes as text. `title` is the Deployment's `NAMESPACE/NAME`."""
    if len(advice.steps) == 1:
        lines = [
            f"{title} is managed by {advice.writer}, so make this change in its source.",
            "If a patch adds raftq run to the Deployment, merge this change into that patch.",
            "",
        ]
    else:
        lines = [
            f"{title} is managed by {advice.writer}, which could interfere with the adoption, so nothing was changed.",
            "The steps below add raftq run, which runs the program in one pod and keeps a second pod on standby.",
            "Make these changes in the source of the Deployment, and deploy each step separately.",
            "If you combine the steps, two instances of the program may run at the same time.",
            "",
        ]
    for number, step in enumerate(advice.steps, 1):
        first, *more = step.text.splitlines()
        lines += [f"{number}. {first}", *(f"   {line}" if line[:1].strip() else line for line in more)]
        if step.patch is not None:
            lines += ["", textwrap.indent(as_yaml(_for_kustomize(step.patch)), _CODE), ""]
    return "\n".join([*lines, *(f"· {note}" for note in advice.notes)])


def _for_kustomize(patch: Manifest) -> Manifest:
    """Return a step's patch as it is printed.

    The removal of an object's annotation is left out, because Kustomize would set the annotation to the string `null`.
    The annotation disappears anyway, together with the earlier patch that added it.
    """
    return patch | {"metadata": merge({}, patch["metadata"])}
