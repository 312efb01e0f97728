from tests.support.agents.shared_agents import forked_agents, own_ports

__all__ = ["forked_agents", "own_ports"]
