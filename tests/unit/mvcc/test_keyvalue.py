from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.errors import CorruptionError
from kvorum.mvcc.keyvalue import (
    encode_put,
    encode_tombstone,
    key_of,
    mod_field,
    parse,
    scan_summary,
    summary_of,
    value_of,
    without_value,
)
from kvorum.proto.etcdserver_pb2 import Request
from kvorum.proto.kv_pb2 import KeyValue
from kvorum.proto.wire import varint
from tests.support.seeds import seeds

REVISIONS = st.integers(1, (1 << 63) - 1)
KEYS = st.one_of(st.binary(max_size=20), st.integers(120, 300).map(lambda n: b"k" * n))


@given(value=st.integers(-(1 << 63), (1 << 64) - 1))
def test_varint_matches_protobuf(value: int) -> None:
    assert b"\x08" + varint(value) == Request(ID=value % (1 << 64)).SerializeToString()


def test_varint_matches_protobuf_at_each_length() -> None:
    for value in [(1 << bits) - less for bits in range(64) for less in (0, 1)]:
        assert b"\x08" + varint(value) == Request(ID=value).SerializeToString()


@given(
    key=KEYS,
    create=REVISIONS,
    mod=REVISIONS,
    version=REVISIONS,
    value=st.binary(max_size=200),
    lease=st.integers(-(1 << 63), (1 << 63) - 1),
)
def test_put_encoding_matches_protobuf(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> None:
    stored = encode_put(key, create, mod_field(mod), version, value, lease)
    kv = KeyValue(
        key=key,
        create_revision=create,
        mod_revision=mod,
        version=version,
        value=value,
        lease=lease,
    )
    assert stored == kv.SerializeToString()
    assert parse(stored) == kv
    assert key_of(stored) == key
    assert value_of(stored) == value
    kv.ClearField("value")
    assert without_value(stored) == kv.SerializeToString()


@given(key=KEYS)
def test_tombstone_holds_key_alone(key: bytes) -> None:
    assert encode_tombstone(key) == KeyValue(key=key).SerializeToString()
    assert key_of(encode_tombstone(key)) == key


def test_row_that_revision_bump_leaves_has_empty_key() -> None:
    assert key_of(b"") == b""


@given(key=KEYS, value=st.binary(max_size=20))
def test_reordered_fields_are_parsed(key: bytes, value: bytes) -> None:
    stored = KeyValue(value=value, version=4).SerializeToString() + encode_tombstone(key)
    assert key_of(stored) == key
    assert value_of(stored) == value
    assert KeyValue.FromString(without_value(stored)) == KeyValue(key=key, version=4)


@pytest.mark.parametrize("stored", [b"\x0a", b"\x0a\x05abc", b"\xff\xff", b"\x0a\xff"])
def test_malformed_row_is_corruption(stored: bytes) -> None:
    with pytest.raises(CorruptionError, match="is not a KeyValue"):
        key_of(stored)
    with pytest.raises(CorruptionError, match="is not a KeyValue"):
        value_of(stored)


def random_pair(random: Random) -> KeyValue:
    def number() -> int:
        return random.choice([0, 1, 1, 32, random.getrandbits(random.randint(1, 63))])

    return KeyValue(
        key=random.randbytes(random.choice([0, 1, 30, 127, 128, 300])),
        create_revision=number(),
        mod_revision=number(),
        version=number(),
        value=random.choice([b"", b"\x20\x01", random.randbytes(random.randint(1, 200))]),
        lease=random.choice([1, -1]) * number(),
    )


def damaged(random: Random, stored: bytes) -> bytes:
    at = random.randrange(len(stored) + 1)
    padded_length = b"\x2a" + b"\x80" * random.randrange(11) + b"\x00"
    inserted = random.choice([b"", random.randbytes(1), b"\xff" * 9, padded_length, stored])
    return stored[:at] + inserted + stored[at + random.choice([0, 1, len(stored)]) :]


def test_reading_in_place_agrees_with_protobuf() -> None:
    for seed in seeds(3000):
        random = Random(seed)
        kv = random_pair(random)
        stored = kv.SerializeToString()
        assert scan_summary(stored) == (kv.key, kv.create_revision, kv.version, kv.lease)

        stored = damaged(random, stored)
        try:
            kv = parse(stored)
        except CorruptionError:
            assert scan_summary(stored) is None
            with pytest.raises(CorruptionError):
                summary_of(stored)
        else:
            assert summary_of(stored) == (kv.key, kv.create_revision, kv.version, kv.lease)
            assert scan_summary(stored) in {None, summary_of(stored)}
