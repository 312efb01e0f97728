# The worker with the command raftq, from the image of the agent. The folder ../singleton is the context:
#
#     docker build --tag localhost/my-worker:1 --file examples/kubernetes/Dockerfile examples/singleton
#
# For a program that is no Python, start from its own image and copy the folder: `COPY --from=localhost/raftq:0.3.0
# /raftq /raftq`. The command is then `/raftq/raftq run …`.
ARG RAFTQ_IMAGE=localhost/raftq:0.3.0
FROM ${RAFTQ_IMAGE}
COPY worker.py /app/
ENTRYPOINT []
