# The pod's image: an interpreter, and a virtual environment with the agent and the command line
# (`kubectl exec raftq-0 -- raftq status`). Its folder /raftq is `raftq run` for images without Python. Build it with any
# Python 3.11 or later:
#
#     docker build --tag localhost/raftq:0.3.0 --build-arg COMMIT=$(git rev-parse HEAD) .
#
# `COMMIT` is only shown (`raftq --version`), and may be left out. `PYTHON_IMAGE` is another base image.
ARG PYTHON_IMAGE=python:3.13-slim

FROM ${PYTHON_IMAGE} AS build
WORKDIR /build
# The sections `runtime` and `build` of constraints.txt, each in an environment of its own. This layer is built again only
# when a version changes, not with the source.
COPY constraints.txt .
RUN sed '/^# build/,$d' constraints.txt > runtime.txt \
    && sed '1,/^# build/d; /^# development/,$d' constraints.txt > build.txt \
    && python3 -m venv tools \
    && tools/bin/pip install --no-cache-dir --quiet --no-deps --require-hashes --requirement build.txt \
    && python3 -m venv --without-pip /opt/raftq \
    && tools/bin/pip --python /opt/raftq/bin/python install --no-cache-dir --quiet --no-compile --no-deps \
        --require-hashes --requirement runtime.txt

COPY pyproject.toml hatch_build.py README.md LICENSE ./
COPY src src
ARG COMMIT=
RUN if [ -n "$COMMIT" ]; then echo "$COMMIT" > src/raftq_k8s/commit.txt; fi \
    && tools/bin/pip wheel --no-cache-dir --quiet --no-build-isolation --no-deps --wheel-dir wheels . \
    && tools/bin/pip --python /opt/raftq/bin/python install --no-cache-dir --quiet --no-compile --no-deps --no-index \
        wheels/raftq_k8s-*.whl
# The root file system is read-only in the pod, so bytecode must be here already. `unchecked-hash`: a builder that changes
# file times cannot make it stale. A module that does not compile is a defect of the image.
RUN python3 -m compileall -q --invalidation-mode unchecked-hash /opt/raftq/lib
COPY deploy/portable_folder.py .
RUN PATH=$PWD/tools/bin:$PATH /opt/raftq/bin/python portable_folder.py /raftq

FROM ${PYTHON_IMAGE}
LABEL org.opencontainers.image.title="raftq" \
      org.opencontainers.image.description="Leader election and leader routing on Kubernetes: the agent of raftq_k8s" \
      org.opencontainers.image.licenses="MIT"
COPY --from=build /opt/raftq /opt/raftq
COPY --from=build /raftq /raftq
ENV PATH=/opt/raftq/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
# A number, not a name: the kubelet can then see that it is not root (runAsNonRoot).
USER 65532:65532
WORKDIR /
EXPOSE 7400 7480
ENTRYPOINT ["raftq"]
CMD ["agent"]
