"""From proposal to committed entry: the Raft node, the WAL thread, ReadIndex and snapshots."""
