from collections.abc import Callable

import pytest

from deploy.commands import Refused
from deploy.release.registry import Registry, registry_address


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


def test_image_and_chart_have_different_names() -> None:
    registry = Registry("ghcr.io/owner", plain_http=False)
    assert (registry.image, registry.chart) == ("ghcr.io/owner/raftq", "ghcr.io/owner/charts/raftq")
