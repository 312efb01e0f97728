"""A port that refuses connections, and that no other program can take while a test uses it."""

import socket
from contextlib import contextmanager


@contextmanager
def closed_port(address="127.0.0.1"):
    with socket.socket() as reserved:
        reserved.bind((address, 0))
        yield reserved.getsockname()[1]
