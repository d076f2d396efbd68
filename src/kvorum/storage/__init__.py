"""The backend: buckets of rows in a bbolt file, with batched commits.

Start at `Backend`. `buckets` has the bucket names and key encodings.
"""

from kvorum.storage.backend import Backend
from kvorum.storage.buckets import Bucket
from kvorum.storage.committer import CommitFailedError

__all__ = ["Backend", "Bucket", "CommitFailedError"]
