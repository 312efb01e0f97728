"""MkDocs hook that adds `openapi.json` to the site, for readers who have no running agent."""

import json

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

from raftq_k8s.agent.features import OPERATIONS
from raftq_k8s.api import openapi
from raftq_k8s.api.auth import Access
from raftq_k8s.release import VERSION

_NEED_A_TOKEN = (Access.READ_DOCUMENT, Access.WRITE, Access.ADMINISTER)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Describe the routes of all features, with the access rules of a default installation."""
    document = openapi.document(OPERATIONS, version=VERSION, needs_token=lambda access: access in _NEED_A_TOKEN)
    files.append(File.generated(config, "openapi.json", content=json.dumps(document, indent=2) + "\n"))
    return files
