# Debian's Mosquitto, for clusters that cannot pull the image `eclipse-mosquitto`, such as the test cluster. Like that
# image, it starts as root and reads /mosquitto/config/mosquitto.conf. Any Debian image works as the base.
ARG PYTHON_IMAGE=python:3.15-slim
FROM ${PYTHON_IMAGE}
RUN apt-get update \
    && apt-get install --yes --no-install-recommends mosquitto mosquitto-clients \
    && rm -rf /var/lib/apt/lists/*
CMD ["/usr/sbin/mosquitto", "-c", "/mosquitto/config/mosquitto.conf"]
