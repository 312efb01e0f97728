"""The routes that a function of `State.run` may call. `test_client_state.py` tries the methods of the `Client`."""

from raftq_k8s.agent.features import OPERATIONS
from raftq_k8s.api.auth import Access
from raftq_k8s.client.running_call import _DOCUMENT_PATHS


def test_function_is_kept_from_exactly_the_routes_that_read_or_write_the_document():
    of_document = {route for route, each in OPERATIONS.items() if each.access in (Access.READ_DOCUMENT, Access.WRITE)}
    assert {(method, path) for method, path in OPERATIONS if path.startswith(_DOCUMENT_PATHS)} == of_document
