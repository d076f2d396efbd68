"""Worker processes for CPU-heavy work on the database."""
