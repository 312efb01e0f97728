# Programs that print `begins`, and after their SIGTERM `ends`, if they could finish what they had begun. They finish it
# when the file /tmp/finish is there.
ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${RAFTQ_IMAGE} AS raftq

FROM ${PYTHON_IMAGE}
COPY --from=raftq /raftq /raftq
RUN python3 -m venv /app && /app/bin/pip install --no-cache-dir celery gunicorn
ENV PATH=/app/bin:$PATH PYTHONUNBUFFERED=1
WORKDIR /app
COPY *.py .
USER 65532:65532
