"""A cluster of Raft cores, without the server."""
