"""`leasing_worker.py LEASE`: takes part in the election of a Lease, with the algorithm and default times of client-go.

As process 1 of its container it ignores SIGTERM, so it leads until it is killed. After SIGUSR1 it takes memory until
the kernel kills it. After SIGUSR2 it crashes, and the clock of the next process in its pod is set back to the start of
this one.

With the variable LISTENER it says twenty times a second that it lives, as `program_reports.py` expects it, with the
number of its UUID for a token. With KEEPS_IDENTITY it has no UUID, and the token 0. LEASE_DURATION_S replaces the
duration of 15 s.
"""

import json
import os
import random
import signal
import socket
import ssl
import sys
import threading
import time
import urllib.error
import urllib.request
import uuid
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

DURATION_S = int(os.environ.get("LEASE_DURATION_S", 15))
DEADLINE_S, RETRY_S, JITTER = 10, 2, 1.2
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
NAMESPACE, NAME, POD = (ACCOUNT / "namespace").read_text(), sys.argv[1], os.environ["HOSTNAME"]
LEASES = f"https://{os.environ['KUBERNETES_SERVICE_HOST']}/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases"
TLS = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
DRAWN = uuid.UUID(int=0) if "KEEPS_IDENTITY" in os.environ else uuid.uuid4()
ME = f"{POD}_{DRAWN}" if DRAWN.int else POD
CLOCK = Path("/pod/clock")
STARTED = time.time()
BEHIND_S = STARTED - float(CLOCK.read_text()) if CLOCK.exists() else 0.0

observed, observed_at = None, 0.0


def call(method: str, path: str = "", body: object = None) -> Any:
    headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}", "Content-Type": "application/json"}
    request = urllib.request.Request(LEASES + path, json.dumps(body).encode() if body else None, headers, method=method)
    with urllib.request.urlopen(request, timeout=DEADLINE_S / 2, context=TLS) as response:
        return json.load(response)


def try_acquire_or_renew() -> bool:
    global observed, observed_at
    now = f"{datetime.fromtimestamp(time.time() - BEHIND_S, UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
    mine = {"holderIdentity": ME, "leaseDurationSeconds": DURATION_S, "acquireTime": now, "renewTime": now}
    try:
        lease = call("GET", f"/{NAME}")
    except urllib.error.HTTPError as error:
        if error.code != 404:
            raise
        call("POST", body={"metadata": {"name": NAME}, "spec": mine | {"leaseTransitions": 0}})
        return True
    spec = lease["spec"]
    if spec != observed:
        observed, observed_at = spec, time.monotonic()
    holder = spec.get("holderIdentity")
    if holder and holder != ME and time.monotonic() < observed_at + DURATION_S:
        return False
    kept = {"acquireTime": spec["acquireTime"]} if holder == ME else {}
    transitions = spec.get("leaseTransitions", 0) + (holder != ME)
    call("PUT", f"/{NAME}", lease | {"spec": mine | kept | {"leaseTransitions": transitions}})
    return True


def succeeds() -> bool:
    try:
        return try_acquire_or_renew()
    except OSError:
        return False


def report(listener: str) -> None:
    host, _, port = listener.rpartition(":")
    about = f"{POD} {os.getpid()} {DRAWN.int} {time.monotonic()}"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        while True:
            with suppress(OSError):
                sender.sendto(f"{about} {time.monotonic()}".encode(), (host, int(port)))
            time.sleep(0.05)


def exhaust_memory(*_: object) -> None:
    kept = []
    while True:
        kept.append(b"x" * (1 << 20))


def set_clock_back(*_: object) -> None:
    CLOCK.write_text(str(STARTED))
    os._exit(1)


signal.signal(signal.SIGUSR1, exhaust_memory)
signal.signal(signal.SIGUSR2, set_clock_back)
if "LISTENER" in os.environ:
    threading.Thread(target=report, args=(os.environ["LISTENER"],), daemon=True).start()
while not succeeds():
    time.sleep(RETRY_S * random.uniform(1, 1 + JITTER))
renewed = time.monotonic()
while time.monotonic() < renewed + DEADLINE_S:
    time.sleep(RETRY_S)
    if succeeds():
        renewed = time.monotonic()
sys.exit(1)
