from collections.abc import Callable

import pytest

from deploy.commands import Refused
from tools.release.registry import Registry, is_not_found, registry_address


@pytest.mark.parametrize(
    ("typed", "address"),
    [
        ("ghcr.io/owner", "ghcr.io/owner"),
        (" https://GHCR.io/Some-Owner/ ", "ghcr.io/some-owner"),
        ("oci://registry.example.org:5000/group/part//", "registry.example.org:5000/group/part"),
        ("localhost/me", "localhost/me"),
        ("127.0.0.1:5000/me", "127.0.0.1:5000/me"),
    ],
)
def test_address_is_cleaned(typed: str, address: str) -> None:
    assert registry_address(typed) == address


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("", "make release REGISTRY=ghcr.io/OWNER"),
        ("  ", "make release REGISTRY=ghcr.io/OWNER"),
        ("owner", "REGISTRY=ghcr.io/owner"),
        ("https://ghcr.io/", "REGISTRY=ghcr.io/OWNER"),
        ("ghcr.io/some owner", "ghcr.io/some owner"),
        ("ghcr.io/owner:1.0", "ghcr.io/owner:1.0"),
    ],
)
def test_address_without_host_or_owner_is_refused(typed: str, named: str, snapshot: Callable[..., None]) -> None:
    with pytest.raises(Refused) as refused:
        registry_address(typed)
    assert named in str(refused.value)
    snapshot(str(refused.value))


@pytest.mark.parametrize("host", ["docker.io", "index.docker.io", "registry-1.docker.io:443", "hub.docker.com"])
def test_docker_hub_is_refused(host: str) -> None:
    with pytest.raises(Refused, match="Docker Hub"):
        registry_address(f"{host}/owner")


REFERENCE = "registry.example.org/owner/raftq:0.2.0"
FETCH = 'Error: failed to perform "FetchReference" on source:'
GET = f'{FETCH} GET "https://registry.example.org/v2/owner/raftq/manifests/0.2.0":'


@pytest.mark.parametrize(
    ("error", "is_new"),
    [
        (f"{FETCH} {REFERENCE}: not found\n", True),
        (f"WARNING: the kubeconfig is group-readable\nError: {REFERENCE}: not found\n", True),
        (f"{GET} tls: failed to verify certificate: x509: certificate signed by unknown authority", False),
        (f"{GET} response status code 401: unauthorized: authentication required", False),
        (f"{GET} response status code 403: denied: {REFERENCE}: not found", False),
        (f"{GET} response status code 500: unknown: unknown error", False),
        (f'{GET} GET "https://registry.example.org/token": response status code 404: Not Found', False),
        (f'{GET} exec: "docker-credential-pass": executable file not found in $PATH', False),
        (f'Error: failed to perform "Fetch" on source: sha256:{"0" * 64}: not found', False),
        ("", False),
    ],
)
def test_only_a_missing_manifest_confirms_that_a_version_is_new(error: str, is_new: bool) -> None:
    assert is_not_found(error, REFERENCE) is is_new


def test_image_and_chart_have_different_names() -> None:
    registry = Registry("ghcr.io/owner", plain_http=False)
    assert (registry.image, registry.chart) == ("ghcr.io/owner/raftq", "ghcr.io/owner/charts/raftq")
