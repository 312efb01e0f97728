"""What released mains stored, in `stored/`: a volume, the state that a persist agent was given, and a backup.

All hold `KEYS` and a session whose command was rejected. The volume of d7d610c has a running singleton instead of the
session, and the later volumes have both. Files are only added there.
"""

from pathlib import Path

from tests.support.paths import REPOSITORY
from tools.release.archive import unpack

STORED = REPOSITORY / "tests" / "compatibility" / "stored"
MEMBER = "m-0"
KEYS = {f"k{number} \u00e9\U0001f511": 1.1 for number in range(30)}


def unpack_volume(main: str, directory: Path) -> Path:
    """Put the volume of a released main into a directory."""
    unpack((STORED / f"volume-{main}.tar.xz").read_bytes(), directory)
    return directory
