# Debian's Redis, for clusters that cannot pull the image `redis`, such as the test cluster. Like that image, it starts
# as root. Any Debian image works as the base.
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${PYTHON_IMAGE}
RUN apt-get update \
    && apt-get install --yes --no-install-recommends redis-server \
    && rm -rf /var/lib/apt/lists/*
