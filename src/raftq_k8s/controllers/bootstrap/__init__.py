"""Keeps the bootstrap record, which prevents agents with empty volumes from starting a second cluster."""
