"""A candidate that uses `kubernetes.leaderelection` with a Kubernetes Lease.

The package neither stops the work nor releases the Lease at shutdown. This program therefore stops the work itself,
and with `--release` it also releases the Lease.
"""

import argparse
import os
import signal
import sys
import threading
import time
import uuid
from pathlib import Path

from kubernetes import __version__, config
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.leaselock import LeaseLock

from benchmarks.optional.in_process_candidates.reporting import INTERVAL_S, STARTED, reporting

_NAMESPACE_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_stopping = threading.Event()
_working = threading.Lock()


def work() -> None:
    with _working, reporting() as report:
        while not _stopping.is_set():
            report()
            time.sleep(INTERVAL_S)


def release(lock: LeaseLock) -> None:
    """Remove this candidate from the Lease, so that a standby acquires the Lease at its next attempt."""
    found, record = lock.get(lock.name, lock.namespace)
    if found and record.holder_identity == lock.identity:
        record.holder_identity = None
        lock.update(lock.name, lock.namespace, record)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("election")
    parser.add_argument("timings", type=int, nargs=3, help="lease duration, renew deadline and retry period in seconds")
    parser.add_argument("--release", action="store_true")
    options = parser.parse_args()
    config.load_incluster_config()
    lock = LeaseLock(options.election, _NAMESPACE_FILE.read_text(), uuid.uuid4())
    lease_s, renew_s, retry_s = options.timings
    settings = electionconfig.Config(lock, lease_s, renew_s, retry_s, work, onstopped_leading=lambda: os._exit(1))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    print(f"{STARTED} with kubernetes {__version__}", flush=True)
    try:
        leaderelection.LeaderElection(settings).run()
    finally:
        _stopping.set()
        with _working:
            if options.release:
                release(lock)


if __name__ == "__main__":
    main()
