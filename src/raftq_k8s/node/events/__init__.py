"""The event bus through which an embedded node communicates with its application and, optionally, with its peers."""
