"""Background maintenance: compaction, defragmentation, corruption checks and lease expiry."""
