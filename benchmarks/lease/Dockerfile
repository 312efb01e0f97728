# A candidate in a Kubernetes Lease election, which `python -m benchmarks cluster lease` measures for comparison.
ARG PYTHON_IMAGE=python:3.13-slim
FROM ${PYTHON_IMAGE}
RUN python3 -m venv /opt/candidate && /opt/candidate/bin/pip install --no-cache-dir --quiet 'kubernetes>=37'
COPY candidate.py /
USER 65532:65532
CMD ["/opt/candidate/bin/python", "-u", "/candidate.py"]
