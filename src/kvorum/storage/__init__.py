"""The backend: buckets of rows in a bbolt file, with batched commits.

Start at `backend`. `buckets` has the bucket names and key encodings. This module imports nothing,
so that workers and offline commands load only the reader.
"""
