"""A scheduler that must run as a singleton, because two instances would run each job twice."""

import os
import signal
import sys

from apscheduler.schedulers.blocking import BlockingScheduler

scheduler = BlockingScheduler()


@scheduler.scheduled_job("interval", seconds=1)
def clean_up():
    print(f"cleaning up with the fencing token {os.environ['RAFTQ_TERM']}", flush=True)


signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())
scheduler.start()
