"""Fixtures for tests with agents of the latest release."""

from tests.support.agents.shared_agents import forked_agents, own_ports

__all__ = ["forked_agents", "own_ports"]
