"""Moves the leadership to another member: at a shutdown, on request, by preference, or if the leader cannot serve.

Start reading at `decision.py`. It reads no clock and does no I/O, and neither do `transfer_target.py`,
`health_history.py`, `listeners.py` and `disk_stall.py`, so the model tests use them unchanged. The other modules
collect the inputs, and `controller.py` carries the decision out.
"""
