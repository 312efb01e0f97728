"""A periodic task. `celery beat` must run as a singleton, because two instances would send each task twice."""

import os

from celery import Celery

app = Celery("tasks", broker=os.environ["BROKER"])
app.conf.beat_schedule = {"report": {"task": "tasks.report", "schedule": 2.0}}


@app.task
def report():
    print("reporting")
