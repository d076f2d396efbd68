from random import Random

import pytest

from kvorum.mvcc.index import KeyIndex
from kvorum.mvcc.packed import PackedRecords
from kvorum.mvcc.record import COPIED_BYTES_MAX, OLDER_AT
from kvorum.mvcc.revision import PUT_ROW_BYTES, row_key
from tests.support.seeds import SEED

LONGEST = OLDER_AT + COPIED_BYTES_MAX


def some_record(random: Random, size: int) -> bytes:
    """With many zeros or few, with the byte that stands for zeros or without."""
    values = random.choice([range(256), [0, 0, 0, 1], [*bytes(size), 0xFF]])
    return bytes([random.choice([0, 0, 0x7F]), *random.choices(values, k=size - 1)])


@pytest.mark.slow
@pytest.mark.parametrize("shortest", [PUT_ROW_BYTES, LONGEST])
def test_packed_records_behave_like_dict(shortest: int) -> None:
    random, packed, plain = Random(SEED + shortest), PackedRecords(), dict[bytes, bytes]()
    names = [b"%d" % n for n in range(3000)]
    for step in range(12_000):
        key, other = random.sample(names, 2)
        if step % 2:
            assert packed.get(key) == plain.get(key)
        if key in plain and random.random() < 0.3:
            packed.remove(key)
            del plain[key]
        else:
            plain[key] = some_record(random, random.randint(shortest, LONGEST))
            packed.put(key, plain[key])
        assert (packed.get(key), packed.get(other)) == (plain.get(key), plain.get(other))
        if step % 100 == 0:
            some = sorted(plain)[random.randrange(len(plain)) :: random.choice([1, 2, 500])]
            assert packed.get_many(some) == [plain[one] for one in some]
    assert len(packed.chunks) > 5
    assert [item for piece in packed.chunks for item in piece.items()] == sorted(plain.items())
    for key, record in plain.items():
        assert packed.get(key) == record
        packed.remove(key)
    assert not packed.chunks


def test_index_packs_keys_beyond_loose_limit() -> None:
    index = KeyIndex()
    index.loose_max = 10
    for main in range(1, 2001):
        index.put(b"%04d" % (main % 1000), row_key(main), main)
    assert len(index.records) == 10
    assert sum(len(piece.records) for piece in index.packed.chunks) < 1000 * 30  # of 52
    assert index.newest_rows(b"0001", b"") == [row_key(main) for main in range(1001, 2000)]
