"""The history of some keys in a backup store or a snapshot file, read without a restore."""
