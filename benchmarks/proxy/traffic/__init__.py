"""Sends the same traffic directly, through HAProxy and through `raftq proxy`. `__main__` describes the benchmark."""
