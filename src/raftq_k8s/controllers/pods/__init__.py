"""Watches the agents' pods, and tracks their readiness."""
