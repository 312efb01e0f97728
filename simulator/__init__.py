"""A deterministic simulator that tests whole Raft clusters under random faults.

Each run uses the real consensus core, driver and state machine with simulated clocks, disks and networks. It runs in
one thread, and is determined entirely by its seed.
"""
