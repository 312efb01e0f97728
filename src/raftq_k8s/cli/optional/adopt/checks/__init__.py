"""The checks of `raftq adopt`, by topic. The table that lists them is in `preflight.py`.

A check is a pure function that takes a `ProposedAdoption` and yields a `Concern` for each thing that the user must
know. A check refuses only if the adoption is unsafe or the objects show that it cannot work. If in doubt, the check
warns, because the user has no option to overrule a refusal.
"""
