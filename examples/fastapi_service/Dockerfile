# The package raftq_k8s is not on PyPI, so this image builds on the raftq image, which has it in /opt/raftq.
ARG RAFTQ_IMAGE=localhost/raftq:0.16.0
FROM ${RAFTQ_IMAGE}
USER root
RUN pip --python /opt/raftq/bin/python install --no-cache-dir --quiet fastapi uvicorn
WORKDIR /app
COPY app.py .
USER 65532:65532
ENTRYPOINT ["uvicorn", "app:app", "--host", "0.0.0.0", "--port", "8000", "--workers", "4", "--no-access-log"]
