"""The processes of `raftq run`. They need only the standard library, so a minimal interpreter can run them."""
