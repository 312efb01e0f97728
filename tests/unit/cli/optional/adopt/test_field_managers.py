"""Who else writes a Deployment is found by what the tools leave on it."""

import re

import pytest

from raftq_k8s.cli.optional.adopt.field_managers import find_last_writer, find_scaler, find_writer
from tests.support.cli.listed_deployments import autoscaler, deployment, written_by

OWNER = {"apiVersion": "shop.example.org/v1", "kind": "Shop", "name": "main", "uid": "1", "controller": True}


@pytest.mark.parametrize(
    ("metadata", "writer"),
    [
        ({"ownerReferences": [OWNER]}, "Shop main"),
        ({"annotations": {"meta.helm.sh/release-name": "jobs"}}, "Helm.*jobs"),
        (
            {
                "labels": {"helm.toolkit.fluxcd.io/name": "jobs", "app.kubernetes.io/managed-by": "Helm"},
                "annotations": {"meta.helm.sh/release-name": "jobs"},
            },
            "Flux.*HelmRelease jobs",
        ),
        ({"labels": {"kustomize.toolkit.fluxcd.io/name": "shop"}}, "Flux.*Kustomization shop"),
        (
            {"annotations": {"argocd.argoproj.io/tracking-id": "shop:apps/Deployment:shop/jobs"}},
            "Argo CD.*Application shop",
        ),
        ({"managedFields": [written_by("argocd-controller", operation="Apply")]}, "Argo CD$"),
        ({"managedFields": [written_by("kubectl-create"), written_by("shop-operator")]}, "shop-operator$"),
    ],
)
def test_tool_that_writes_the_deployment_is_named(metadata, writer):
    assert re.match(writer, find_writer(deployment(metadata=metadata), "jobs"))


@pytest.mark.parametrize(
    "manager", ["kubectl-client-side-apply", "kubectl", "kubectl-edit", "k9s", "Mozilla", "raftq", "before-first-apply"]
)
def test_people_may_write_it_by_hand(manager):
    assert find_writer(deployment(metadata={"managedFields": [written_by(manager)]}), "jobs") is None


def test_tool_that_changes_only_fields_or_other_containers_does_not_matter():
    image_only = written_by("image-updater")
    del image_only["fieldsV1"]["f:spec"]["f:template"]["f:spec"]["f:containers"]['k:{"name":"jobs"}']["f:name"]
    scale = {"manager": "kube-controller-manager", "subresource": "scale", "fieldsV1": {"f:spec": {"f:replicas": {}}}}
    fields = [image_only, written_by("injector", "sidecar"), scale]
    assert find_writer(deployment(metadata={"managedFields": fields}), "jobs") is None


def test_known_tool_counts_if_it_owns_any_field():
    label = {"manager": "argocd-controller", "fieldsV1": {"f:metadata": {"f:labels": {"f:team": {}}}}}
    fields = [written_by("kubectl-client-side-apply"), label]
    assert find_writer(deployment(metadata={"managedFields": fields}), "jobs") == "Argo CD"


def test_label_that_templates_copy_from_charts_proves_nothing():
    labels = {"app.kubernetes.io/managed-by": "Helm", "app.kubernetes.io/instance": "jobs"}
    assert find_writer(deployment(metadata={"labels": labels}), "jobs") is None


def test_last_writer_is_known_by_the_time(snapshot):
    fields = [
        written_by("kubectl-create") | {"time": "2026-01-01T00:00:00Z"},
        written_by("kubectl-scale") | {"time": "2026-01-02T00:00:00Z"},
        written_by("kube-controller-manager") | {"time": "2026-01-03T00:00:00Z", "subresource": "status"},
    ]
    assert find_last_writer(deployment(metadata={"managedFields": fields})) == "kubectl-scale"
    snapshot(find_last_writer(deployment(metadata={"managedFields": None})))


def test_keda_is_known_by_its_autoscaler():
    assert find_scaler([autoscaler()]) is None
    assert find_scaler([autoscaler(labels={"scaledobject.keda.sh/name": "queue"})]) == "queue"
