"""Reads the LMDB databases of releases up to 0.8.0, so that they can be converted and restored.

`pages` reads pages, `split_values` joins the values that were stored in parts, and `file` is the
public reader. `conversion` rewrites a file as bbolt. No running member uses this package.
"""

from kvorum.storage.lmdb.file import LmdbFile, is_lmdb

__all__ = ["LmdbFile", "is_lmdb"]
