# The candidates that `python -m benchmarks cluster lead` compares.
ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
FROM ${RAFTQ_IMAGE}
USER 0:0
# The image's virtual environment has no pip, so the base image's pip installs into it.
RUN PATH=${PATH#*:} python3 -m pip --python /opt/raftq/bin/python install --no-cache-dir --quiet 'kubernetes>=37'
COPY *.py /benchmarks/optional/in_process_candidates/
USER 65532:65532
