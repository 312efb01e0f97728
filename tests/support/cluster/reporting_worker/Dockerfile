# The worker as ENTRYPOINT, so that a manifest need not say what runs.
ARG RAFTQ_IMAGE=localhost/raftq:0.3.0
FROM ${RAFTQ_IMAGE}
COPY worker.py /worker.py
ENTRYPOINT ["python3", "/worker.py"]
CMD []
