"""Moves the leadership to another member: at a shutdown, on request, by preference, or if the leader cannot serve.

These modules decide. They read no clock and do no I/O, and the model tests use them unchanged:

- `decision.py`: whether the leader hands over. Start here.
- `transfer_target.py`: to which member.
- `health_history.py`: what a member remembers about its own health.
- `listeners.py`: whether a closed port shows that the application has crashed.
- `disk_stall.py`: whether a member with a stalled disk steps aside.

These modules collect the inputs and carry the decision out:

- `controller.py`: the loop that starts and repeats the transfers.
- `successors.py`, `peer_health.py`: what the leader knows about the other voters, and what they tell it.
- `listener_watch.py`: the loop that checks the application's ports.
- `disk_watch.py`: the loop that asks the others about their disks while this member waits for its own.
- `preference.py`: whether another member has been preferred for long enough.
- `transfer.py`: one attempt at a transfer.
"""
