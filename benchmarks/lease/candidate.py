"""A candidate in a Kubernetes Lease election that uses the `kubernetes` package. The holder labels its own pod.

Like a raftq agent, the program responds to GET requests with its name and whether it is the leader.
"""

import json
import os
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from kubernetes import client, config
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.leaselock import LeaseLock

POD, NAMESPACE = os.environ["POD"], os.environ["NAMESPACE"]
leads = threading.Event()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps({"id": POD, "is_me": leads.is_set()}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def label(role: str) -> None:
    client.CoreV1Api().patch_namespaced_pod(POD, NAMESPACE, {"metadata": {"labels": {"role": role}}})


def start_leading() -> None:
    leads.set()
    label("leader")


config.load_incluster_config()
threading.Thread(target=ThreadingHTTPServer(("", 7480), Handler).serve_forever, daemon=True).start()
label("follower")  # the previous process in this pod may have been the leader
lock = LeaseLock("election", NAMESPACE, f"{POD}_{uuid.uuid4()}")
leaderelection.LeaderElection(
    electionconfig.Config(
        lock,
        lease_duration=15,
        renew_deadline=10,
        retry_period=2,
        onstarted_leading=start_leading,
        onstopped_leading=lambda: os._exit(1),
    )
).run()
