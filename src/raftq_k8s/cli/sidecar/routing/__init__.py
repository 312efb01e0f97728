"""Decides how traffic reaches the pods.

- `existing.py`: reads the user's Services and NetworkPolicies.
- `ports.py`: chooses the ports that route to the leader, and the proxy's ports.
- `services.py`: adds the leader's Services, and prepares the agents' DNS names.
- `policy.py`: adds the NetworkPolicy.
"""
