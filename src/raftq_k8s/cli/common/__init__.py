"""Options, output and other helpers that several commands share."""
