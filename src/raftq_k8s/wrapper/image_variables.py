"""Passes environment variables such as `LD_PRELOAD` to COMMAND, but hides them from the interpreter of `raftq run`.

An image may use variables to preload a library or to choose a different allocator. They are meant for the image's C
library, whereas the directory `/raftq` brings its own. The launcher in that directory (`tools/image/launcher.c`)
therefore hides them before it starts an interpreter, by setting the highest bit of the first character of each name. No
process of `raftq run` has them in its environment. They reach COMMAND as part of the order to start it.

The directory also brings its own OpenSSL, which needs variables that COMMAND must not get (`openssl_variables`).
"""

import json
import os
import re
import sys

VARIABLE = "_RAFTQ_IMAGE_VARIABLES"
"""Environment variable in which `raftq run` stores COMMAND's variables, such as `LD_PRELOAD`, as JSON.

Only the subprocess that talks to the agents gets this variable.
"""
_HIDDEN = (b"LD", b"MALL", b"GLIB")
"""Prefixes of the names that the launcher hides."""
_DISTURBING = re.compile(
    r"GLIBC_TUNABLES|MALLOC_\w+|LD_(ASSUME_KERNEL|AUDIT|BIND_NO[TW]|DEBUG|DEBUG_OUTPUT|DYNAMIC_WEAK|HWCAP_MASK|"
    r"LIBRARY_PATH|ORIGIN_PATH|POINTER_GUARD|PREFER_MAP_32BIT_EXEC|PRELOAD|PROFILE|PROFILE_OUTPUT|SHOW_AUXV|"
    r"TRACE_LOADED_OBJECTS|USE_LOAD_BIAS|VERBOSE|WARN)"
)
"""Matches the names of the environment variables that glibc reads, such as `LD_PRELOAD`.

See ld.so(8) and mallopt(3). Only these are passed on a command line, because other hidden variables may contain
secrets.
"""
_BUNDLED_INTERPRETER = "/raftq/bin/python3"


def take_hidden() -> dict[str, str]:
    """Recover the hidden variables. Return those that glibc reads, and restore the others to `os.environ`."""
    disturbing: dict[str, str] = {}
    for hidden in list(os.environb):
        name = bytes([hidden[0] & 0x7F]) + hidden[1:] if hidden else hidden
        if name != hidden and name.startswith(_HIDDEN):
            value = os.fsdecode(os.environb.pop(hidden))
            owner = disturbing if _DISTURBING.fullmatch(os.fsdecode(name)) else os.environ
            owner[os.fsdecode(name)] = value
    return disturbing


def openssl_variables() -> dict[str, str]:
    """Return the variables that the OpenSSL in `/raftq` needs in another image. Other interpreters need none.

    The image's `openssl.cnf` is ignored, because it may load providers that were built for another OpenSSL or C
    library, or allow only algorithms of such providers.
    """
    return {"OPENSSL_CONF": os.devnull} if sys.executable == _BUNDLED_INTERPRETER else {}


def variables_for_command() -> dict[str, str]:
    """Return the environment variables, such as `LD_PRELOAD`, that are set for COMMAND but not for `raftq run`."""
    return dict(json.loads(os.environ.get(VARIABLE) or "{}"))
