ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${RAFTQ_IMAGE} AS raftq

FROM ${PYTHON_IMAGE}
COPY --from=raftq /raftq /raftq
WORKDIR /app
COPY consumer.py .
USER 65532:65532
