"""A host name that only the system's resolver knows, as with a VPN on macOS."""

import socket

NAME = "office.invalid"


def add_system_name(monkeypatch) -> str:
    """Let `getaddrinfo` resolve a name to 127.0.0.1, exempt that name from proxies, and return it."""
    real = socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        return real("127.0.0.1" if host == NAME else host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    for variable in "NO_PROXY", "no_proxy":
        monkeypatch.setenv(variable, NAME)
    return NAME
