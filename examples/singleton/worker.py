"""A worker of which only one instance may run at a time. It reads its fencing token from RAFTQ_TERM."""

import os
import time

term = os.environ["RAFTQ_TERM"]
print(f"working, in term {term}", flush=True)
while True:
    time.sleep(1)  # do the real work here
