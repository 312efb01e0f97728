"""`celery worker` with a pool of processes, which gets one task from itself."""

from celery import Celery
from celery.signals import worker_ready
from work import work

app = Celery("pool", broker="memory://")
app.conf.worker_redirect_stdouts = False
task = app.task(work)


@worker_ready.connect
def send_task(**_):
    task.delay()
