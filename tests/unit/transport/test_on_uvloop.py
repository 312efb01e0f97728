"""Scenarios of the transport again, on uvloop."""

import inspect
from collections.abc import Awaitable, Callable

import pytest
import uvloop

from tests.support.raft.transport_nodes import raw_peers, started_nodes
from tests.unit.transport import test_connection, test_crash_detection, test_listener, test_websocket


@pytest.mark.parametrize(
    "scenario",
    [
        test_websocket.test_messages_of_one_iteration_arrive_in_order_in_one_frame,
        test_websocket.test_connection_dialed_by_lower_name_stays,
        test_websocket.test_newer_process_replaces_older_without_loss,
        test_websocket.test_killed_peer_is_lost_at_once,
        test_listener.test_silent_connections_are_closed,
        test_listener.test_pending_connection_is_read_up_to_limit,
        test_listener.test_data_sent_during_handshake_is_read_afterwards,
        test_connection.test_slow_peer_loses_messages_and_delays_nobody,
        test_listener.test_reset_at_any_point_does_not_end_node,
        test_connection.test_reset_during_write_loses_peer_only,
        test_crash_detection.test_process_that_answered_a_dial_has_crashed_when_refused,
        test_crash_detection.test_lost_connections_to_running_process_are_no_evidence,
        test_crash_detection.test_listener_that_closes_after_first_dial_refuses_next,
        test_websocket.test_port_in_use,
        test_websocket.test_close_leaves_no_task_beside_unresponsive_peer,
    ],
)
def test_scenario_on_uvloop(scenario: Callable[..., Awaitable[None]], monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        async with started_nodes() as start_node, raw_peers() as connect:
            given = {"start_node": start_node, "connect": connect, "monkeypatch": monkeypatch}
            await scenario(**{name: given[name] for name in inspect.signature(scenario).parameters})

    uvloop.run(run())
