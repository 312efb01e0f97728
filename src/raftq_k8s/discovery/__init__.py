"""Peer discovery: finds the addresses of the other members. A discovered member is not necessarily running."""
