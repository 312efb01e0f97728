"""What each release stored, in `stored/`: a volume, the state that a persist agent was given, and a backup.

All hold `KEYS` and a session whose command was rejected. The volume of d7d610c has a running singleton instead of the
session, and the later volumes have both. Files are only added there.
"""

from pathlib import Path

from tests.support.paths import REPOSITORY
from tools.release.archive import unpack

STORED = REPOSITORY / "tests" / "compatibility" / "stored"
WRITERS = (
    "8fbebe1",
    "530d61d",
    "d7d610c",
    "dc6910b",
    "f6ff6902",
    "97e02f09",
    "fac4dfe9",
    "3adc9378",
    "fc18cc4e",
    "a568595f",
    "78002907",
    "c26f0544",
    "f98a58de",
    "c5b2a643",
    "dd246240",
    "3bf96830",
    "11c4349d",
    "46562725",
    "1a78caaa",
)
"""The released commits that wrote the samples, oldest first."""
MEMBER = "m-0"
KEYS = {f"k{number} \u00e9\U0001f511": 1.1 for number in range(30)}


def since(main: str) -> tuple[str, ...]:
    """Return this release and all later ones."""
    return WRITERS[WRITERS.index(main) :]


def unpack_volume(main: str, directory: Path) -> Path:
    """Put the volume of a released main into a directory."""
    unpack((STORED / f"volume-{main}.tar.xz").read_bytes(), directory)
    return directory
