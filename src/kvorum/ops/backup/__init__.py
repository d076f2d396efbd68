"""Full and incremental backups, their stores, and point-in-time restore."""
