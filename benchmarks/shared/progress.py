"""Shows what a long benchmark is doing, without mixing it into the results."""

import sys
import time


def say(text: str) -> None:
    print(f"{time.strftime('%X')} {text}", file=sys.stderr, flush=True)
