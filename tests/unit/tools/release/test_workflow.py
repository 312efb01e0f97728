"""The conditions under which the release workflow publishes and signs."""

import pytest
import yaml

from tests.support.paths import REPOSITORY


@pytest.fixture(scope="module")
def jobs():
    return yaml.safe_load((REPOSITORY / ".github/workflows/release.yml").read_text())["jobs"]


def test_release_waits_for_the_short_cluster_tests_on_kind(jobs):
    awaited = [jobs[name] for name in jobs["publish"]["needs"]]
    assert [job["with"]["target"] for job in awaited if job["uses"].endswith("/kind.yml")] == ["e2e"]


def test_private_repository_skips_every_github_attestation(jobs):
    steps = [step for job in jobs.values() for step in job.get("steps", ())]
    conditions = {step.get("if") for step in steps if step.get("uses", "").startswith("actions/attest")}
    assert conditions == {"${{ !github.event.repository.private }}"}
