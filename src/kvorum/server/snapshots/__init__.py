"""Database snapshot transfer. Raft snapshots are taken in `replication.snapshot_trigger`."""
