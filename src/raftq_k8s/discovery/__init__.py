"""Peer discovery, which provides addresses at which to dial members. It never proves that a member is running."""
