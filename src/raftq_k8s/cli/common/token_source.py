"""Decides which API token a command sends. A sidecar's proxy loads this module, so it must not import typer."""

import os
from pathlib import Path
from typing import TYPE_CHECKING

from raftq_k8s.client.http import BearerToken
from raftq_k8s.util.agent_address import current_token

if TYPE_CHECKING:
    from raftq_k8s.cli.remote.cluster import RemoteCluster


def choose_token(token_file: Path | None, remote: "RemoteCluster | None") -> BearerToken:
    """Return the token in `token_file`, or else in the Secret that `remote` has read, or else in RAFTQ_TOKEN.

    Raises `ValueError` if RAFTQ_TOKEN is chosen and is invalid.
    """
    if token_file is None and remote is not None and remote.token is not None:
        return remote.token
    return BearerToken(token_file or current_token(os.environ.get("RAFTQ_TOKEN", "")) or None)
