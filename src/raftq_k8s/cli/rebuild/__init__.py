"""`raftq salvage` turns the agents' volumes into backup files, and `raftq rebuild` starts a new cluster from a file.

Both commands stop the agents and reach the volumes through temporary pods. Copies are read on the operator's machine.
Volumes are written by the agents' own image, so that their format fits that release. Neither command deletes data.
"""
