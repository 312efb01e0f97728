"""The event bus between a node and its application: events, their delivery, and peer messages sent as events."""
