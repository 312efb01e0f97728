ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${RAFTQ_IMAGE} AS raftq

FROM ${PYTHON_IMAGE}
COPY --from=raftq /raftq /raftq
RUN python3 -m venv /app && /app/bin/pip install --no-cache-dir "kopf"
ENV PATH=/app/bin:$PATH
WORKDIR /app
COPY handlers.py .
# The user 65532 is not in /etc/passwd, so without this variable kopf fails with "No username set in the environment".
ENV USER=operator
USER 65532:65532
