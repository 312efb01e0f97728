# Lease candidates that use common client libraries. `benchmarks/optional/leases.py` compiles them first.
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${PYTHON_IMAGE}
RUN python3 -m venv /opt/python && /opt/python/bin/pip install --no-cache-dir --quiet 'kubernetes>=37'
COPY . /opt/
