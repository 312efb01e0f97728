"""The neighbour pod of the busy day. It uses all processors for the number of seconds in its argument, and exits."""

import os
import sys
import time
from multiprocessing import Process


def spin(until: float) -> None:
    while time.monotonic() < until:
        pass


if __name__ == "__main__":
    deadline = time.monotonic() + float(sys.argv[1])
    for _ in range(os.cpu_count() or 1):
        Process(target=spin, args=(deadline,)).start()
