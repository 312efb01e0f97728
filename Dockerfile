# The raftq image. It contains Python and a virtual environment with the agent and the command-line tool (`kubectl exec
# raftq-0 -- raftq status`). The folder /raftq is a self-contained copy of `raftq run` for use in images without Python.
# To build the image, run:
#
#     docker build --tag localhost/raftq:0.16.0 --build-arg COMMIT=$(git rev-parse HEAD) .
#
# `COMMIT` is optional, and is only displayed, for example by `raftq --version`. `PYTHON_IMAGE` selects another base
# image, which needs Python 3.15 or later.
ARG PYTHON_IMAGE=python:3.15-slim

FROM ${PYTHON_IMAGE} AS launcher
WORKDIR /build
COPY tools/image/launcher.c tools/image/build_launcher.py tools/image/requirements.txt ./
# The compiler is removed in the same step, because it would take 400 MB in the build cache.
RUN python3 -m venv compiler \
    && compiler/bin/pip install --no-cache-dir --quiet --no-compile --require-hashes --requirement requirements.txt \
    && compiler/bin/python build_launcher.py /launcher \
    && rm -r compiler

FROM ${PYTHON_IMAGE} AS build
WORKDIR /build
# Install the sections `runtime` and `build` of constraints.txt into separate virtual environments. This layer is
# rebuilt only when a dependency changes, not when the source does.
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
# Compile the bytecode here, because the root file system is read-only in the pod. With `unchecked-hash`, the bytecode
# stays valid even if the builder changes file times. The build fails if a module does not compile.
RUN python3 -m compileall -q --invalidation-mode unchecked-hash /opt/raftq/lib
COPY tools/image/portable_folder.py .
RUN PATH=$PWD/tools/bin:$PATH /opt/raftq/bin/python portable_folder.py /raftq
COPY --from=launcher /launcher/ /raftq/

FROM ${PYTHON_IMAGE}
LABEL org.opencontainers.image.title="raftq" \
      org.opencontainers.image.description="Leader election, leader routing and replicated state on Kubernetes" \
      org.opencontainers.image.licenses="MIT"
# The official Python images have no bytecode for the standard library, so every start would compile it again. Test
# suites are left out, because they contain deliberate syntax errors. In a base image whose user may not write there,
# this step does nothing.
RUN stdlib=$(python3 -B -c "import sysconfig; print(sysconfig.get_path('stdlib'))") \
    && if [ -w "$stdlib" ]; then \
        python3 -B -m compileall -q -f --invalidation-mode unchecked-hash \
            -x '/(tests?|site-packages|idlelib|tkinter|turtledemo)/' "$stdlib"; \
    fi
COPY --from=build /opt/raftq /opt/raftq
COPY --from=build /raftq /raftq
ENV PATH=/opt/raftq/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1
# The user is numeric, so that the kubelet can verify that it is not root (runAsNonRoot).
USER 65532:65532
WORKDIR /
EXPOSE 7400 7480
ENTRYPOINT ["raftq"]
CMD ["agent"]
