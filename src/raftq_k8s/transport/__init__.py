"""Connections between members: one websocket per pair, optionally authenticated with TLS or a shared secret."""
