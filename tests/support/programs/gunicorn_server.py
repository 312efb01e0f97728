"""Runs gunicorn with the configuration and the blocking work that docs/optional/python-election.md prints."""

import os
import re
import signal
import socket
import sys
from pathlib import Path
from typing import NamedTuple

from tests.support import processes
from tests.support.documented_commands import blocks
from tests.support.prerequisites import WSGI_PACKAGES


def _printed(text: str) -> str:
    (found,) = (each.text for each in blocks() if each.page == "docs/optional/python-election.md" and text in each.text)
    return found


CONFIGURATION = _printed("def post_worker_init")

_JOBS = f"""
import os, time
from service import query

def send_batch(token):
    began = time.monotonic()
    query()
    time.sleep(0.02)
    with open("../batches", "a") as file:
        print(int(token), os.getpid(), began, time.monotonic(), file=file)

{_printed("run_in_executor")}
"""

SERVICES = {
    "flask": """
from flask import Flask

application = Flask(__name__)

@application.get("/")
def query():
    return "42"
""",
    "django": """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path

def query():
    with connection.cursor() as cursor:
        return cursor.execute("SELECT 42").fetchone()[0]

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], DATABASES={"default": database})
urlpatterns = [path("", lambda request: HttpResponse(str(query())))]
application = get_wsgi_application()
""",
}


class Batch(NamedTuple):
    token: int
    process: int
    began: float
    ended: float


class Gunicorn:
    """A server with two workers. Servers whose folders have the same parent record their batches together."""

    def __init__(self, folder: Path, framework: str, agent: str, *options: str) -> None:
        self._folder = folder
        folder.mkdir()
        (folder.parent / "batches").touch()
        for name, text in {"gunicorn.conf": CONFIGURATION, "jobs": _JOBS, "service": SERVICES[framework]}.items():
            (folder / f"{name}.py").write_text(text)
        environment = {"PYTHONPATH": str(WSGI_PACKAGES), "RAFTQ_SERVER": agent, "HOME": str(folder)}
        with socket.create_server(("127.0.0.1", 0)) as listener, (folder / "log").open("w") as log:
            self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
            self.process = processes.Popen(
                [
                    sys.executable,
                    "-m",
                    "gunicorn",
                    "--workers=2",
                    f"--bind=fd://{listener.fileno()}",
                    *options,
                    "service",
                ],
                cwd=folder,
                env=os.environ | environment,
                pass_fds=[listener.fileno()],
                stdout=log,
                stderr=log,
            )

    def batches(self) -> list[Batch]:
        rows = map(str.split, (self._folder.parent / "batches").read_text().split("\n")[:-1])
        return [Batch(int(token), int(process), float(began), float(ended)) for token, process, began, ended in rows]

    def log(self) -> str:
        return (self._folder / "log").read_text()

    def workers(self) -> list[int]:
        """Return the process IDs of all workers that were ever started."""
        return [int(each) for each in re.findall(r"Booting worker with pid: (\d+)", self.log())]

    def reload(self) -> None:
        self.process.send_signal(signal.SIGHUP)

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()
