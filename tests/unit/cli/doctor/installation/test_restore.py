"""What the doctor says in each phase of `raftq salvage` and `raftq rebuild`."""

from copy import replace

import msgspec
import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.rebuild.note import ANNOTATION, TEMPORARY_LABEL, Note, Phase
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from tests.support.cli.stuck_objects import RUNNING, container, diagnosis_of, only, pod, ready_pod, seen, waiting

READY = [ready_pod(number) for number in range(3)]
TEMPORARY = [pod(number, container(RUNNING, "volume"), labels={TEMPORARY_LABEL: "raftq"}) for number in range(3)]
REPEAT = "raftq --namespace shop rebuild '/my files/backup.raftq'"


def findings(phase, replicas, pods=(), unlisted=(), generation=0):
    arguments = ("salvage", "/saved") if phase is Phase.SALVAGED else ("rebuild", "/my files/backup.raftq")
    note = msgspec.json.encode(Note(phase, 5, arguments)).decode()
    snapshot = seen(pods, replicas=replicas)
    [release] = snapshot.releases
    release.statefulset.metadata.annotations[ANNOTATION] = note
    metadata = replace(release.statefulset.metadata, generation=generation)
    release = replace(release, statefulset=replace(release.statefulset, metadata=metadata))
    release = replace(release, unlisted_pods=tuple(go_json.convert(each, Pod) for each in unlisted))
    return diagnosis_of(replace(snapshot, releases=(release,))).findings


@pytest.mark.parametrize("phase", [Phase.STOPPED, Phase.ARCHIVING, Phase.STARTED])
@pytest.mark.parametrize(("replicas", "unlisted"), [(0, ()), (3, TEMPORARY)], ids=["stopped", "scaled up"])
def test_interrupted_command_is_the_only_error_and_is_to_be_repeated(phase, replicas, unlisted):
    [finding] = findings(phase, replicas, unlisted=unlisted)
    assert (finding.check, finding.state) == ("restore", Severity.ERROR)
    assert finding.advice.endswith(REPEAT)


@pytest.mark.parametrize("phase", [Phase.SALVAGED, Phase.ARCHIVING])
def test_text(phase, snapshot):
    snapshot(only(findings(phase, 0)))


@pytest.mark.parametrize("phase", [Phase.STOPPED, Phase.SALVAGED])
def test_nothing_is_said_once_the_agents_run_on_their_unchanged_volumes(phase):
    assert findings(phase, 3, READY) == ()


@pytest.mark.parametrize("phase", [Phase.ARCHIVING, Phase.STARTED])
def test_unfinished_rebuild_with_running_agents_is_a_warning(phase):
    [finding] = findings(phase, 3, READY)
    assert finding.state is Severity.WARNING
    assert finding.advice.endswith(REPEAT)


def test_rebuild_that_waits_for_its_members_does_not_hide_why_a_pod_is_stuck():
    stuck = pod(2, container(waiting("ErrImagePull", "not found")))
    assert [each.check for each in findings(Phase.STARTED, 3, [*READY[:2], stuck])] == ["restore", "image"]


def test_later_scaling_to_0_is_not_blamed_on_a_salvage():
    assert [each.check for each in findings(Phase.SALVAGED, 0, generation=2)] == ["pods"]


def test_temporary_pods_are_explained_however_often_the_statefulset_has_changed():
    assert [each.check for each in findings(Phase.STOPPED, 3, unlisted=TEMPORARY, generation=5)] == ["restore"]


def test_invalid_annotation_is_ignored():
    assert findings("unknown phase", 3, READY) == ()
