"""The contents of a cluster, for comparisons."""

import itertools

from kvorum.datadir.hashkv import compact_revision, newest_revision
from kvorum.datadir.inputs import open_input
from kvorum.mvcc.keyvalue import parse
from kvorum.mvcc.revision import is_tombstone
from kvorum.proto.lease_pb2 import Lease


def contents_of(snapshot):
    """The revision, the keys and the lease TTLs that a member started on a snapshot has."""
    keys = {}
    with open_input(snapshot) as database:
        for row, stored in itertools.chain.from_iterable(database.rows(b"key")):
            kv = parse(stored)
            keys[kv.key] = (kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)
            if is_tombstone(row) or not kv.key:
                del keys[kv.key]
        rows = itertools.chain.from_iterable(database.rows(b"lease"))
        ttls = {(lease := Lease.FromString(row)).ID: lease.TTL for _, row in rows}
        return newest_revision(database, compact_revision(database)), keys, ttls
