"""The chart and the manual keep Argo CD from deleting volumes, and the manual lists the checks that Argo CD skips."""

import re

from tests.support.deploy.rendered_chart import CHART, Deployment, template_code
from tests.support.paths import REPOSITORY

DOCS = REPOSITORY / "docs"

SKIPPED_CHECKS = {
    "raftq.chooseFirstPolicy": ["adds the chart's NetworkPolicy"],
    "raftq.validateBackupToken": ["backup job"],
    "raftq.validateClaims": ["cannot shrink", "resize the volumes", "`persistence`", "`persistence`"],
    "raftq.validateExposure": ["`service.leaderType`"],
    "raftq.validateExtraClaims": ["add a volume", "cannot shrink", "resize the volumes", "`extraVolumeClaimTemplates`"],
    "raftq.validateHighestFirst": ["break the quorum"],
    "raftq.validateInstalledVersion": ["skips a version", "skips a version"],
    "raftq.validateKeptPort": ["adds the proxy", "port name"],
    "raftq.validateKeptUser": ["keep the user 65532"],
    "raftq.validateLeaderPort": ["to a proxy port"],
    "raftq.validateLeftClaims": ["PVCs of an earlier installation"],
    "raftq.validatePeersMethod": ["`peers.authentication`"],
    "raftq.validatePeersSecret": ["`peers.secretName`"],
    "raftq.validateProtocols": ["Helm 3"],
    "raftq.validateProxyUpgrade": ["removes a proxy port"],
    "raftq.validateRemainingQuorum": ["break the quorum"],
    "raftq.validateRoleLabel": ["`roleLabel`"],
    "raftq.validateTlsUpgrade": ["`tls.only`", "generated CA"],
    "raftq.validateUnavailableFirst": ["break the quorum"],
    "raftq.validateUpgrade": ["`fullnameOverride`"],
    "raftq.validateUserUpgrade": ["`leaderPorts`"],
}
"""For each `fail` of a template that depends on the cluster, the words with which the manual's list describes it."""


def checks_that_need_the_cluster() -> dict[str, int]:
    """Count the calls of `fail` in each template that looks at the cluster, or that is passed what another has seen."""
    bodies: dict[str, str] = {}
    for path in (CHART / "templates").rglob("*.*"):
        parts = [path.name, *re.split(r'define "([^"]+)"', template_code(path))]
        bodies |= zip(parts[::2], parts[1::2], strict=True)
    found = [name for name, body in bodies.items() if re.search(r'"raftq\.lookUp|\.Values\.running\b', body)]
    for name in found:  # the list grows
        found += set(re.findall(r'include "(raftq\.validate\w+)" \(list ', bodies[name])) - set(found)
    return {name: count for name in found if (count := len(re.findall(r"\{\{-? *fail\b", bodies[name])))}


def test_manual_lists_every_check_that_argo_cd_skips() -> None:
    """If you have added a check, describe it in docs/gitops.md, and add it to SKIPPED_CHECKS."""
    assert checks_that_need_the_cluster() == {name: len(words) for name, words in SKIPPED_CHECKS.items()}
    section = (DOCS / "gitops.md").read_text().partition("### Upgrades that the chart rejects")[2].partition("\n#")[0]
    listed = " ".join(section.split())
    assert [each for words in SKIPPED_CHECKS.values() for each in words if each not in listed] == []
    argo_cd = (DOCS / "gitops.md").read_text().partition("## Argo CD")[2].partition("\n#")[0]
    assert "(#upgrades-that-the-chart-rejects)" in argo_cd


def test_every_section_that_deletes_the_statefulset_first_links_to_the_protection_from_argo_cd() -> None:
    sections = [each for page in DOCS.rglob("*.md") for each in re.split(r"(?m)^#+ ", page.read_text())]
    parts = [re.split(r"kubectl [^\n`]*delete (?:statefulset|sts)", each) for each in sections]
    introductions = [before for before, *after in parts if after]
    assert introductions
    link = re.compile("#protect-the-volumes-from-argo-cd|#replace-the-statefulset")
    assert [each.splitlines()[0] for each in introductions if not link.search(each)] == []


def test_pods_keep_argo_cd_from_pruning_while_the_statefulset_is_replaced(deployment: Deployment) -> None:
    """Argo CD prunes higher waves first, so PVCs without annotations come last."""
    spec = deployment.template(podAnnotations={"team": "shop"}).one("StatefulSet")["spec"]
    annotations = spec["template"]["metadata"]["annotations"]
    assert annotations["argocd.argoproj.io/sync-options"] == "Prune=false"
    assert int(annotations["argocd.argoproj.io/sync-wave"]) > 0
