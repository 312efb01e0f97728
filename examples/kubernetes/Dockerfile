# The worker's image. It is based on the raftq image, which provides the command `raftq run`. The build context is the
# folder examples/singleton:
#
#     docker build --tag localhost/my-worker:1 --file examples/kubernetes/Dockerfile examples/singleton
#
# If your program is not written in Python, start from its own image, and run `/raftq/raftq run …` after adding this
# line:
#
#     COPY --from=localhost/raftq:0.16.0 /raftq /raftq
ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
FROM ${RAFTQ_IMAGE}
COPY worker.py /app/
ENTRYPOINT []
