"""Judges whether traffic reaches a working leader. This package reads no clock and does no I/O.

The HTTP API, the metrics and the command line gather the facts, and show the result unchanged. Start with `traffic.py`,
whose verdict is the first line of `raftq status`, `raftq doctor`, the web UI and the Overview dashboard.
"""
