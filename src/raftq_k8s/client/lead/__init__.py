"""`Client.lead`, an optional feature."""
