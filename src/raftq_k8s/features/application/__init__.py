"""Application hooks: starts, stops and checks the application that shares a pod with the agent."""
