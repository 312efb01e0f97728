"""Singletons: elects the one pod in which a program may run (`raftq run --election` and `Client.lead`)."""
