"""The agent's code that decides where and when singletons and applications may run."""
