"""Lists the options of `raftq run`, which passes all other options to the agent.

Both use the list to suggest a correction for a misspelt option.
"""

RUN_OPTIONS = (
    *("--election", "--server", "--token-file", "--ca-file"),
    *("--lease", "--on-outage", "--stop-signal", "--stop-timeout", "--health-check"),
    *("--probes", "--readiness-port", "--trial"),
)
