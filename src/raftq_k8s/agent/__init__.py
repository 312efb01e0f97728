"""The agent: a process that runs one member of a cluster, for example in a pod."""
