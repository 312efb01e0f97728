"""The agent's Kubernetes integration: a small API client, the leader label, and the bootstrap record."""
