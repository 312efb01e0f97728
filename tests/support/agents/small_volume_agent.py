"""Prefix of an agent's command that mounts a small volume: `python small_volume_agent.py SIZE FOLDER python …`.

It does what `unshare -Urm` and `mount` do, but executes no other program, so that a forked agent keeps its imports.
"""

import ctypes
import os
import sys
from pathlib import Path

from tests.support.agents.fork_server import run_as_python

_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000

_libc = ctypes.CDLL(None, use_errno=True)
_size, _folder, *_command = sys.argv[1:]
_settings = {"setgroups": "deny", "uid_map": f"0 {os.geteuid()} 1", "gid_map": f"0 {os.getegid()} 1"}

# With a new user namespace, mounts do not propagate back to the original mount namespace.
if _libc.unshare(_CLONE_NEWUSER | _CLONE_NEWNS):
    sys.exit(f"unshare: {os.strerror(ctypes.get_errno())}")
for _name, _value in _settings.items():
    Path("/proc/self", _name).write_text(_value)
if _libc.mount(b"tmpfs", os.fsencode(_folder), b"tmpfs", ctypes.c_ulong(0), f"size={_size}".encode()):
    sys.exit(f"mount: {os.strerror(ctypes.get_errno())}")
run_as_python(_command)
