"""The replicated state machine: applies committed Raft entries."""
