"""Moves the leadership from one member to another."""
