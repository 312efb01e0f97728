"""`raftq doctor`: finds problems of the cluster and of the agent's environment, and explains how to solve them."""
