"""In-memory Raft clusters, transports and volumes."""
