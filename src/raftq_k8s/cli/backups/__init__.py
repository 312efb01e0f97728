"""The commands that save, inspect and restore backups and volumes."""
