"""Finds proof in a pod's status that a singleton has exited, so that a standby can start early."""
