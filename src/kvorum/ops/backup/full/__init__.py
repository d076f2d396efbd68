"""Taking a full backup, and the retention and synchronization that follow it."""
