"""The `raftq` command line tool.

`main.py` is the entry point, and `app.py` registers the commands. `early_parser.py` reads the command line before
typer does, and `help_page.py` lays out `--help`. Each other module at this level implements one command or group of
commands. Larger commands and shared code are in folders, whose `__init__.py` says what they contain.
"""
