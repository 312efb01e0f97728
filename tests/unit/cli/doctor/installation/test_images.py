import re

import pytest

from tests.support.cli.stuck_objects import IMAGE, advised_values, container, event, findings, only, pod, waiting

BEHIND = "rpc error: code = NotFound desc = failed to pull and unpack image"
RESOLVE = f'{BEHIND} "{IMAGE}": failed to resolve reference "{IMAGE}"'


def image_finding(reason, message, events=(), image=IMAGE):
    return only(findings([pod(0, container(waiting(reason, message), image=image))], events=events))


def test_ambiguous_short_name_needs_its_registry():
    answer = "short name mode is enforcing, but image name example/raftq:1 returns ambiguous list"
    message = f'Failed to inspect image "": rpc error: code = Unknown desc = {answer}'
    found = image_finding("ImageInspectError", message, image="example/raftq:1")
    assert f"cannot be pulled: {answer} → begin image.repository with the host name of its registry" in found


@pytest.mark.parametrize(
    ("message", "answer", "advice"),
    [
        (f"{RESOLVE}: {IMAGE}: not found", "not found", "image.tag"),
        (
            f"{RESOLVE}: pull access denied, repository does not exist or may require authorization: server message: "
            "insufficient_scope: authorization failed",
            "pull access denied, repository does not exist or may require authorization",
            "imagePullSecrets",
        ),
        (
            f"{RESOLVE}: failed to authorize: failed to fetch anonymous token: unexpected status from GET request to "
            "https://registry.example.org/token: 401 Unauthorized",
            "failed to fetch anonymous token",
            "imagePullSecrets",
        ),
        (
            f'{RESOLVE}: failed to do request: Head "https://registry.example.org/v2/raftq/manifests/0.2.0": dial tcp: '
            "lookup registry.example.org on 10.96.0.10:53: no such host",
            'Head "https://registry.example.org/v2/raftq/manifests/0.2.0": dial tcp: lookup',
            "image.repository",
        ),
        (f'{BEHIND} "{IMAGE}": no match for platform in manifest: not found', "no match for platform in manifest", ""),
        (
            f"unable to pull image or OCI artifact: pull image err: initializing source docker://{IMAGE}: reading "
            "manifest 0.2.0 in registry.example.org/raftq: manifest unknown",
            "reading manifest 0.2.0 in registry.example.org/raftq: manifest unknown",
            "image.tag",
        ),
        (
            f"Error response from daemon: manifest for {IMAGE} not found: manifest unknown: manifest unknown",
            f"manifest for {IMAGE} not found",
            "image.tag",
        ),
    ],
    ids=["no tag", "no access", "no login", "no host", "other processor", "CRI-O", "Docker"],
)
def test_answer_of_the_registry_is_named_with_the_value_to_set(message, answer, advice, snapshot):
    finding = image_finding("ErrImagePull", message)
    assert image_finding("ImagePullBackOff", f'Back-off pulling image "{IMAGE}": ErrImagePull: {message}') == finding
    found, _, advised = finding.partition(" → ")
    assert re.match(f"image: raftq-0: .*{IMAGE}.*{re.escape(answer)}", found)
    assert advice in advised
    snapshot(finding)


def test_older_kubernetes_has_the_answer_in_an_event():
    events = [
        event("raftq-0", "Failed", "Error: ErrImagePull", last="2026-01-05T09:00:09Z"),
        event("raftq-0", "Failed", f'Failed to pull image "{IMAGE}": {RESOLVE}: {IMAGE}: not found'),
    ]
    found = image_finding("ImagePullBackOff", f'Back-off pulling image "{IMAGE}"', events)
    assert found == image_finding("ErrImagePull", f"{RESOLVE}: {IMAGE}: not found")


def test_unknown_answer_leaves_the_name_to_check(snapshot):
    found = image_finding("ImagePullBackOff", f'Back-off pulling image "{IMAGE}"')
    assert re.match("image: .*image.repository.*image.tag", found)
    snapshot(found)


def test_local_image_has_to_be_loaded_into_the_nodes(snapshot):
    image = "localhost/raftq:0.2.0"
    refused = f'{BEHIND} "{image}": failed to do request: Head "https://localhost/v2/": dial tcp: connection refused'
    snapshot(image_finding("ErrImagePull", refused, image=image))
    never = f'Container image "{image}" is not present with pull policy of Never'
    found = image_finding("ErrImageNeverPull", never, image=image)
    assert re.match("image: .*image.pullPolicy.*Never", found)
    snapshot(found)


def test_misspelled_image_is_quoted():
    message = 'Failed to apply default image tag "raftq:0.2.0 ": couldn\'t parse image name: invalid reference format'
    assert "'raftq:0.2.0 '" in image_finding("InvalidImageName", message, image="raftq:0.2.0 ")


def test_image_of_an_own_container_is_no_value_of_the_agent():
    message = 'Back-off pulling image "postgres:99": ErrImagePull: docker.io/library/postgres:99: not found'
    own = container(waiting("ImagePullBackOff", message), name="postgres", image="postgres:99")
    found = only(findings([pod(0, own)]))
    assert "postgres" in found.partition(" → ")[2]
    assert "image.tag" not in found


@pytest.mark.parametrize(("answer", "is_cause"), [("pull access denied", True), ("no such host", False)])
def test_missing_pull_secret_is_named_if_it_can_be_the_cause(answer, is_cause):
    message = (
        "Unable to retrieve some image pull secrets (mirror, login); attempting to pull the image may not succeed."
    )
    found = image_finding("ErrImagePull", answer, [event("raftq-0", "FailedToRetrieveImagePullSecret", message)])
    assert ("mirror, login" in found, bool(advised_values(found))) == (is_cause, not is_cause)


@pytest.mark.parametrize("image", [IMAGE, "registry.example.org/raftq@sha256:5eed"])
def test_digest_is_mentioned_if_it_overrides_the_tag(image):
    assert ("image.digest" in image_finding("ErrImagePull", "not found", image=image)) == ("@" in image)
