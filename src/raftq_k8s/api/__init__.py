"""The HTTP API of a node, built on `aiohttp.web`. It serves applications, operators, probes and Prometheus."""
