"""Shows the progress of a command on standard error, so that standard output has only the result."""

import sys


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


class Waiting:
    """Shows what a loop waits for, whenever that changes."""

    def __init__(self) -> None:
        self._said: set[str] = set()

    def say(self, text: str) -> None:
        if text not in self._said:
            self._said.add(text)
            say(f"  {text}")
