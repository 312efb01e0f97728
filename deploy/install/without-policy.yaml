# `make deploy` adds these values for a user who may not list NetworkPolicies.
networkPolicy:
  enabled: false
