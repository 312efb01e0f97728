# The image under test with another user than raftq's.
ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
FROM ${RAFTQ_IMAGE}
USER 1000:1000
