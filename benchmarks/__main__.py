"""The command `python -m benchmarks`, which passes its arguments to a module in `commands/`."""

import sys
from collections.abc import Sequence

from benchmarks.commands import cluster, listing, local


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit code."""
    arguments = sys.argv[1:] if arguments is None else arguments
    match arguments:
        case ["list", *rest]:
            return listing.main(rest)
        case ["cluster", *rest]:
            return cluster.main(rest)
        case _:
            return local.main(arguments)


if __name__ == "__main__":
    sys.exit(main())
