"""Raft consensus as a pure, deterministic state machine. The caller supplies time, storage and transport.

`consensus.py` has the entry points and lists the modules. Citations refer to the Raft paper (Ongaro and Ousterhout,
2014) and to Ongaro's dissertation (2014).

To learn how the core works, first read the recorded message exchanges in `tests/unit/raft/scripts`.
"""
