ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${RAFTQ_IMAGE} AS raftq

FROM ${PYTHON_IMAGE}
COPY --from=raftq /raftq /raftq
RUN python3 -m venv /app && /app/bin/pip install --no-cache-dir "apscheduler"
ENV PATH=/app/bin:$PATH
WORKDIR /app
COPY scheduler.py .
USER 65532:65532
