"""A snapshot file of any size, written without a server, for `bench.large_database`."""

import hashlib
import random
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from kvorum.mvcc.revision import row_key
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.storage.bbolt import BoltLayout
from kvorum.storage.buckets import (
    BUCKETS,
    CLUSTER,
    CLUSTER_VERSION,
    CONSISTENT_INDEX,
    KEY,
    META,
    TERM,
    encode_u64,
)

MIB = 1024 * 1024
CHUNK_ROWS = 1000

Row = tuple[bytes, bytes]


def key_rows(count: int, keys: int, value_bytes: int) -> Iterator[list[Row]]:
    """The rows of the bucket `key`: the same ones at every call."""
    noise = random.Random(7).randbytes(4 * MIB)
    for first in range(0, count, CHUNK_ROWS):
        rows = []
        for number in range(first, min(first + CHUNK_ROWS, count)):
            at = number * 37 % (len(noise) - value_bytes)
            key = b"/registry/pods/default/%08d" % (number % keys)
            revision = number + 2
            pair = KeyValue(
                key=key,
                create_revision=number % keys + 2,
                mod_revision=revision,
                version=number // keys + 1,
                value=noise[at : at + value_bytes],
            )
            rows.append((row_key(revision), pair.SerializeToString()))
        yield rows


def make_snapshot(path: Path, count: int, keys: int, value_bytes: int) -> None:
    """A snapshot file of `count` revisions, with a trailer, as `snapshot save` writes it."""
    rows: dict[bytes, Callable[[], Iterator[Sequence[Row]]]] = {
        bucket.name: lambda: iter(()) for bucket in BUCKETS
    }
    rows[KEY.name] = lambda: key_rows(count, keys, value_bytes)
    rows[META.name] = lambda: iter(
        [[(CONSISTENT_INDEX, encode_u64(count + 10)), (TERM, encode_u64(2))]]
    )
    rows[CLUSTER.name] = lambda: iter([[(CLUSTER_VERSION, b"3.5.0")]])
    digest = hashlib.sha256()
    with path.open("wb") as out:
        for chunk in BoltLayout(sorted(rows.items())).chunks():
            digest.update(chunk)
            out.write(chunk)
        out.write(digest.digest())
