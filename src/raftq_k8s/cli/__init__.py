"""The `raftq` command line tool. Each command or group of commands has its own module."""
