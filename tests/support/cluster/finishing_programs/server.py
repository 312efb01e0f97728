"""Settings of `gunicorn`, and its application, which gets one request from a client beside it."""

import subprocess
import sys

from work import work

bind = "127.0.0.1:8000"
workers = 2
timeout = 0  # the request lasts as long as the rollout
_CLIENT = "import urllib.request as r; print(r.urlopen('http://127.0.0.1:8000').read().decode(), flush=True)"


def when_ready(server):
    subprocess.Popen([sys.executable, "-c", _CLIENT])


def application(environment, start_response):
    work()
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"answered"]
