"""The agent's settings: their declarations, how they are read, and how they are checked."""
