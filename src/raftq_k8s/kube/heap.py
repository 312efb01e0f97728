"""Returns the free pages of the C heap to the operating system, so that idle TLS connections need less memory.

uvloop allocates a buffer of 256 KiB for each TLS connection, of which a watch uses only the first few pages. The other
pages cost nothing if they have never been written to. However, malloc usually places the buffer on pages that the
previous handshake has used and freed, and these then stay resident for as long as the connection is open.
"""

import ctypes
import sys
from typing import Final

_MALLOC_TRIM: Final = getattr(ctypes.CDLL(None), "malloc_trim", None) if sys.platform == "linux" else None


def trim_heap() -> None:
    """Release the free pages of the heap. Do nothing if the C library is not glibc."""
    if _MALLOC_TRIM is not None:
        _MALLOC_TRIM(ctypes.c_size_t(0))
