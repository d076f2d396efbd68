"""etcdutl, the offline tool for data files in Kvorum's or stock etcd's format.

Output and error texts are stock's. tests/interop/test_etcdutl_equal.py compares `snapshot status`
and `snapshot restore` with etcdutl 3.5.1. `hashkv`, `migrate`, and `snapshot status` of files
written by 3.6 print what 3.6 prints. Deliberate differences:

- help and usage are worded differently; log lines have our source location and no Go stack trace
- errors append advice to stock's text
- `defrag` of an invalid data directory exits with code 1 (3.5.1 panics, with code 2)
- `migrate --format`, `verify` and `inspect` are Kvorum's additions
- there is no `backup` (of v2 data), as in 3.6
"""

from kvorum.cli.etcdutl.program import main

__all__ = ["main"]
