"""Files and paths: crash-safe operations, a member's pinned paths, and whether a path exists."""
