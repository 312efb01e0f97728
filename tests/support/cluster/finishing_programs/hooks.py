"""Stand-in for a JVM: threads work on while shutdown hooks run, and it ends with exit code 143."""

import os
import signal
import threading

from work import work


def run_hooks(number, frame):
    print("runs shutdown hooks", flush=True)
    worker.join()
    os._exit(143)


signal.signal(signal.SIGTERM, run_hooks)
worker = threading.Thread(target=work)
worker.start()
while True:
    signal.pause()
