"""bbolt, etcd's database format: a validating reader, a bulk writer, and an engine.

`format` has the structures, `pages` reads page runs, `tree` walks a bucket, `file` is the public
reader, `check` verifies a file, and `layout` writes one from `packed_rows`. `engine` changes one in
place, with `nodes`, `transaction` and `freelist`. `cursor` and `places` read it meanwhile, and
`scrub` checks it. `salvage` reads what is left of a damaged file.
"""

from kvorum.storage.bbolt.file import BoltFile, is_bolt
from kvorum.storage.bbolt.layout import BoltLayout, write_bolt

__all__ = ["BoltFile", "BoltLayout", "is_bolt", "write_bolt"]
