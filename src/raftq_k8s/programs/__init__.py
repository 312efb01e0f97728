"""The agent's side of singletons and applications: decides where and when they may run, and calls the hooks."""
