"""Commands in the documentation, and which of them cannot run on this machine alone."""

import re
from collections.abc import Iterator
from textwrap import dedent
from typing import Any, NamedTuple

import yaml

from tests.support.paths import REPOSITORY

APPLY = "helm upgrade --install raftq deploy/helm/raftq --namespace raftq --wait --values values.yaml"
"""The only command with which the manual installs or changes the Helm release."""

_PAGES = ("*.md", "docs/**/*.md", "deploy/**/*.md", "examples/**/*.md", "simulator/*.md", "tests/*.md")
_FENCE = re.compile(r"^(?P<indent> *)```(?P<language>\S*)\n(?P<text>.*?)^(?P=indent)```$", re.MULTILINE | re.DOTALL)
"""Blocks of list items are indented."""


class Block(NamedTuple):
    page: str
    """Path in the repository."""
    language: str
    text: str

    @property
    def commands(self) -> str:
        """A shell script. Of a transcript, the lines after `$` and their continuations."""
        if self.language == "console":
            return "\n".join(re.findall(r"^\$ ((?:.*\\\n)*.*)", self.text, re.MULTILINE))
        return self.text

    def matches(self, place: tuple[str, str]) -> bool:
        """`place`: how the path of the page and the commands begin."""
        return self.page.startswith(place[0]) and self.commands.startswith(place[1])


def blocks() -> Iterator[Block]:
    for page in sorted({page for pattern in _PAGES for page in REPOSITORY.glob(pattern)}):
        yield from _blocks_in(str(page.relative_to(REPOSITORY)), page.read_text())


def _blocks_in(page: str, text: str) -> list[Block]:
    return [Block(page, fence["language"], dedent(fence["text"])) for fence in _FENCE.finditer(text)]


def commands_under(page: str, heading: str) -> list[str]:
    """Return the `sh` blocks of the page's section with this second-level heading, in their order."""
    _, rest = (REPOSITORY / page).read_text().split(f"\n## {heading}\n")
    return [block.commands for block in _blocks_in(page, rest.partition("\n## ")[0]) if block.language == "sh"]


def command_blocks() -> list[Block]:
    return [block for block in blocks() if block.language in ("sh", "console")]


def values_blocks() -> list[Block]:
    """Return the blocks with lines for the user's values file."""
    return [block for block in blocks() if block.language == "yaml" and block.text.startswith("# values.yaml")]


def documented_file(name: str) -> dict[str, Any]:
    """Return the content of the only YAML block whose first line is a comment with this name."""
    [text] = [block.text for block in blocks() if block.text.startswith(f"# {name}\n")]
    return dict(yaml.safe_load(text))


NEED_A_CLUSTER = (
    ("CHANGELOG.md", "kubectl"),
    ("tests/README.md", ".ci/kind-up"),
    ("tests/README.md", "make cluster-up"),
    ("docs/optional/application.md", ""),
    ("docs/backup.md", "kubectl"),
    ("docs/data.md", "TOKEN="),
    ("docs/data.md", "kubectl"),
    ("docs/gitops.md", ""),
    ("docs/http.md", "kubectl"),
    ("docs/install.md", "helm"),
    ("docs/install.md", "kubectl"),
    ("docs/install.md", "make image"),
    ("docs/kubernetes-objects.md", "kubectl get events"),
    ("docs/optional/leader-services.md", "kubectl"),
    ("docs/optional/leases.md", "kubectl"),
    ("docs/monitoring.md", "helm"),
    ("docs/monitoring.md", "kubectl"),
    ("docs/network-policies.md", "kubectl"),
    ("docs/optional/operate-optional.md", "kubectl"),
    ("docs/open-connections.md", ""),
    ("docs/operations.md", ""),
    ("docs/recovery.md", "kubectl"),
    ("docs/design/releasing.md", "gh attestation"),
    ("docs/restore-volumes.md", "kubectl --namespace COPY"),
    ("docs/routing.md", "kubectl"),
    ("docs/runbooks/", "kubectl"),
    ("docs/runbooks/RaftqMetricsAbsent.md", ""),
    ("docs/security.md", "KEY="),
    ("docs/security.md", "TOKEN="),
    ("docs/security.md", "helm"),
    ("docs/security.md", "kubectl"),
    ("docs/optional/security-optional.md", "kubectl"),
    ("docs/optional/singletons.md", "kubectl"),
    ("docs/storage.md", "kubectl"),
    ("docs/tls.md", "kubectl"),
    ("docs/optional/troubleshooting-optional.md", "kubectl --namespace shop rollout"),
    ("docs/upgrade.md", ""),
    ("docs/optional/wrapper.md", "kubectl"),
    ("examples/tickets/README.md", "docker build"),
)
"""Commands that need a Kubernetes cluster, and some a registry."""

TESTED_ELSEWHERE = {
    ("README.md", ""): "e2e/main_use/test_first_steps.py",
    ("docs/design/extending.md", "mkdir -p build/a-0"): "integration/test_contributing_feature.py",
    ("docs/quick-start.md", ""): "e2e/main_use/test_first_steps.py",
    ("docs/route-to-leader.md", ""): "e2e/main_use/test_first_steps.py",
    ("docs/change-your-application.md", ""): "e2e/main_use/test_first_steps.py",
    ("docs/keep-state.md", "kubectl"): "e2e/main_use/test_first_steps.py",
    ("docs/keep-state.md", "ORDER="): "e2e/main_use/test_first_steps.py",
    ("docs/backup.md", "export"): "e2e/main_use/test_lost_namespace.py",
    ("docs/backup.md", "rclone"): "e2e/main_use/test_lost_namespace.py",
    ("docs/backup.md", "raftq --namespace raftq snapshot"): "e2e/main_use/test_restore.py",
    ("docs/backup.md", "raftq snapshot show backup.raftq --key"): "unit/cli/backups/test_command.py",
    ("docs/backup.md", "raftq --namespace raftq data"): "e2e/main_use/test_full_document.py",
    ("docs/backup.md", "helm"): "e2e/main_use/test_lost_namespace.py",
    ("docs/recovery.md", "raftq --namespace raftq"): "e2e/main_use/test_rebuild.py",
    ("docs/restore-volumes.md", "raftq"): "e2e/main_use/test_restored_volumes.py",
    ("docs/expose.md", ""): "e2e/main_use/test_first_steps.py",
    ("docs/troubleshooting.md", "kubectl --namespace raftq delete pod"): "e2e/main_use/test_corrected_mistakes.py",
    ("docs/own-statefulset.md", ""): "e2e/main_use/test_own_statefulset.py",
    ("deploy/sidecar/README.md", ""): "e2e/main_use/test_own_statefulset.py",
    ("docs/install.md", "make deploy"): "e2e/main_use/test_first_steps.py",
    ("docs/design/releasing.md", "make release"): "unit/tools/release/test_main.py",
    ("docs/cli.md", "python3 -m venv"): "integration/test_installation.py",
    ("docs/cli.md", "raftq --namespace raftq status"): "unit/cli/remote/test_cluster.py",
    ("docs/cli.md", "raftq --namespace raftq doctor"): "e2e/main_use/test_stuck_install.py",
    ("docs/optional/cli.md", "raftq --namespace raftq elections move"): "unit/cli/optional/test_elections.py",
    ("docs/http.md", 'curl -H "$AUTH" -X POST localhost:7480/v1/drain'): "integration/test_agents_recover.py",
    ("docs/optional/http.md", "curl 'localhost:7480/v1/application"): "unit/api/test_api_agent.py",
    ("docs/optional/http.md", "curl localhost:7480/v1/services"): "unit/features/leader_services/test_api.py",
    ("docs/optional/http.md", "curl localhost:7480/v1/leases"): "unit/features/leases/test_api.py",
    ("docs/optional/http.md", "curl localhost:7480/v1/elections"): "unit/features/singletons/test_api.py",
    ("docs/optional/singletons.md", "raftq --namespace raftq adopt"): "e2e/optional_features/test_adopt.py",
    ("docs/optional/adopt.md", "raftq --namespace raftq adopt"): "unit/cli/optional/adopt/test_command.py",
    ("docs/optional/wrapper.md", "raftq --namespace raftq adopt"): "unit/cli/optional/adopt/test_command.py",
    ("docs/tls.md", "curl"): "unit/api/test_tls.py",
    ("docs/optional/security-optional.md", "raftq --namespace raftq adopt"): "e2e/main_use/test_hardened.py",
    ("docs/security.md", "curl"): "e2e/main_use/test_hardened.py",
    ("docs/optional/without-kubernetes.md", "raftq run"): "integration/test_run_election.py",
    ("docs/optional/without-kubernetes.md", "raftq recover"): "integration/test_agents_recover.py",
    ("docs/optional/without-kubernetes.md", "raftq proxy"): "unit/cli/test_proxy.py",
    ("simulator/README.md", "python -m simulator"): "simulation/test_simulation.py",
    ("simulator/README.md", "raftq agent --trace"): "unit/node/test_trace.py",
    ("examples/README.md", ""): "integration/test_application_examples.py",
    ("examples/", "docker build"): "e2e/optional_features/test_singletons.py",
    ("examples/redis_replicas/README.md", ""): "e2e/main_use/test_redis_replicas_guide.py",
    ("examples/tickets/README.md", "TICKET_SELLER="): "integration/test_tickets_example.py",
    ("examples/four_nodes/README.md", ""): "integration/test_four_nodes.py",
}
"""Those that run until they are stopped, change a cluster for good, or take minutes, with the tests of what they do."""

MEASUREMENTS = (("docs/benchmarks.md", ""),)
"""They take half an hour of a quiet machine."""

NEED_VAULT = (("docs/tls.md", "vault write"),)
"""They need a Vault server with a PKI secrets engine."""

EXCEPTIONS = (*NEED_A_CLUSTER, *NEED_VAULT, *TESTED_ELSEWHERE, *MEASUREMENTS)
"""All other commands run in `integration/test_documented_commands.py`."""
