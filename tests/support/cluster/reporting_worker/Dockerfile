# The worker as ENTRYPOINT and CMD, so that a manifest need not say what runs.
ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
FROM ${RAFTQ_IMAGE}
COPY worker.py releasable.py /
ENTRYPOINT ["python3"]
CMD ["/releasable.py"]
