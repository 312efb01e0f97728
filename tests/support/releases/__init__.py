"""Source code, public names and stored data of the released versions."""
