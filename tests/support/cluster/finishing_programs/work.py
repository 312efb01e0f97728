"""A piece of work that lasts until a file is there."""

import time
from pathlib import Path


def work():
    print("begins", flush=True)
    while not Path("/tmp/finish").exists():
        time.sleep(0.05)
    print("ends", flush=True)
