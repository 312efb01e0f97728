"""Programs that inject random faults for as long as you ask. The Makefile has a target for each."""
