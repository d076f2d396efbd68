"""Damaged pages give a CorruptionError that names the file and the page, and nothing worse."""

import re
import struct
import sys
from collections import Counter
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from kvorum.errors import ConfigError, CorruptionError
from kvorum.storage.batch import Batch
from kvorum.storage.bbolt.engine import Engine
from kvorum.storage.bbolt.format import BRANCH, PAGE_HEADER
from kvorum.storage.buckets import BUCKETS, KEY
from tests.support.cases import for_each
from tests.support.programs import run_program
from tests.support.seeds import seeds
from tests.support.storage.bbolt import forge
from tests.support.storage.bbolt.model import contents_of

PAGE = forge.SMALL_PAGE
ROWS = forge.rows_of(150, 60, prefix=b"k" * 150)
BUCKET_ROWS = {b"key": ROWS, b"lease": forge.rows_of(6, 2000), b"meta": forge.rows_of(2)}
CPU_S_MAX, MEMORY_BYTES_MAX = 120, 1 << 30


def sound_file():
    data = forge.without_checksums(forge.build(BUCKET_ROWS))  # they would hide the other checks
    meta = replace(
        forge.meta_of(data), freelist=len(data) // PAGE, high_water=len(data) // PAGE + 1
    )
    data += PAGE_HEADER.pack(meta.freelist, 0x10, 0, 0).ljust(PAGE, b"\0")
    forge.put_meta(data, meta, 0)
    return data


def child_at(data, page_id, index):
    """Return the offset of a branch's pointer to a child, and that child."""
    offset = page_id * PAGE + 16 + 16 * index + 8
    return offset, struct.unpack_from("<Q", data, offset)[0]


def places():
    """Return the root of the bucket `key`, its first branch, and that one's second leaf."""
    data = sound_file()
    headers = [PAGE_HEADER.unpack_from(data, at) for at in range(0, len(data), PAGE)]
    branches = [at for at, header in enumerate(headers) if header[:2] == (at, BRANCH)]
    path = [next(at for at in reversed(branches) if data[at * PAGE + 200] == ord("k"))]
    while path[-1] in branches:
        path.append(child_at(data, path[-1], 1)[1])
    assert len(path) >= 3
    return path[0], path[-2], path[-1]


ROOT, PARENT, LEAF = places()


@for_each(
    ("offset", "form", "value", "page_id", "reason"),
    [
        (LEAF * PAGE, "<Q", 1, LEAF, "self identifies as 1"),
        (LEAF * PAGE + 8, "<H", 0x10, LEAF, "invalid type: freelist"),
        (LEAF * PAGE + 10, "<H", 0xFFFF, LEAF, "do not fit"),
        (LEAF * PAGE + 12, "<I", 0xFFFF_FFFF, LEAF, "out of bounds"),
        (LEAF * PAGE + 12, "<I", 1, LEAF + 1, "multiple references"),
        (LEAF * PAGE + 16 + 12, "<I", 0xFFFF_FFFF, LEAF, "outside of its place"),
        (LEAF * PAGE + 100, "<B", 0xFF, LEAF, "needs to be >"),
        (LEAF * PAGE + 100, "<B", 0, LEAF, "needs to be >= the key in the ancestor"),
        (PARENT * PAGE + 10, "<H", 0, PARENT, "branch without children"),
        (PARENT * PAGE + 40, "<Q", 1 << 60, 1 << 60, "out of bounds"),
        (PARENT * PAGE + 40, "<Q", 0, 0, "out of bounds"),
        (PARENT * PAGE + 40, "<Q", ROOT, ROOT, "multiple references"),  # a cycle
        (ROOT * PAGE + 40, "<Q", LEAF, LEAF, "a leaf at depth"),
    ],
)
def test_damaged_file_is_refused_unchanged(tmp_path, offset, form, value, page_id, reason):
    data = sound_file()
    struct.pack_into(form, data, offset, value)
    path = forge.write(tmp_path, data)
    with pytest.raises(
        CorruptionError, match=f"{re.escape(str(path))}.*page {page_id}: .*{reason}"
    ):
        Engine.open(path)
    assert path.read_bytes() == data


def test_leaf_that_is_zeroed_while_the_file_is_open_fails_reads_and_commits(tmp_path):
    path, batch = forge.write(tmp_path, sound_file()), Batch()
    batch.rows[KEY.index].update(dict.fromkeys(dict(ROWS)))
    with closing(Engine.open(path)) as engine, path.open("r+b", buffering=0) as file:
        file.seek(LEAF * PAGE)
        file.write(bytes(PAGE))
        for work in (
            lambda: [engine.get(KEY, key) for key, _ in ROWS],
            lambda: contents_of(engine),
            lambda: engine.write(batch),
        ):
            with pytest.raises(CorruptionError, match=f"page {LEAF}: "):
                work()


def damage(data, random):
    """Change some numbers of headers and elements, any bytes, whole pages, or the length."""
    pages_count = len(data) // PAGE
    for _ in range(random.choice((1, 1, 3))):
        start, other = (PAGE * random.randrange(2, pages_count) for _ in range(2))
        match random.randrange(8):
            case 0:
                data[start + random.randrange(PAGE)] ^= 1 << random.randrange(8)
            case 1:
                data[start + 8 : start + PAGE] = data[other + 8 : other + PAGE]
            case 2:
                data[start + 16 : start + PAGE] = random.randbytes(PAGE - 16)
            case 3:
                field = random.choice(("root", "freelist", "high_water"))
                number = random.choice((0, start // PAGE, 1 << 40, (1 << 64) - 2))
                forge.put_meta(data, replace(forge.meta_of(data), **{field: number}), 0)
            case _:
                number = random.choice((0, 1, 2, other // PAGE, 0xFFFF, 0xFFFF_FFFF))
                struct.pack_into("<I", data, start + 2 * random.randrange(4, 44), number)
    return data[: random.randrange(len(data))] if random.random() < 0.03 else data


def use(engine, random):
    """Read everything, and change rows in every bucket."""
    batch = Batch()
    for bucket in BUCKETS:
        keys = [key for key, _ in BUCKET_ROWS.get(bucket.name, ())]
        for key in keys:
            engine.get(bucket, key)
        engine.last_key(bucket)
        engine.chunk(bucket, b"", None, 1000)
        changed = random.sample(keys, len(keys) // 2)
        batch.rows[bucket.index].update({key: random.choice((None, b"new")) for key in changed})
    engine.write(batch)
    engine.refresh()
    assert all(engine.get(KEY, key) == value for key, value in batch.rows[KEY.index].items())


def fuzz(directory):
    outcomes, sound = Counter(), sound_file()
    for seed in seeds(600):
        random, is_open = Random(seed), seed % 4 == 0
        path = forge.write(directory, sound if is_open else damage(sound.copy(), random))
        try:
            with closing(Engine.open(path, fsync=False)) as engine:
                if is_open:
                    data = bytearray(path.read_bytes())
                    with path.open("r+b") as file:
                        file.write(damage(data, random))
                use(engine, random)
            outcomes["used"] += 1
        except CorruptionError as error:
            assert re.match(rf"{re.escape(str(path))}.*(page|truncated)", str(error))  # noqa: PT017
            outcomes["corrupt"] += 1
        except ConfigError as error:
            assert "which is not etcd's" in str(error)  # noqa: PT017
    assert min(outcomes["used"], outcomes["corrupt"]) > 50, outcomes


@pytest.mark.slow
def test_fuzzed_pages_give_no_other_error_within_limits_of_time_and_memory(tmp_path):
    limits = f"--cpu={CPU_S_MAX}", f"--as={MEMORY_BYTES_MAX}"
    done = run_program("prlimit", *limits, sys.executable, "-m", __name__, tmp_path)
    assert done.returncode == 0, done.stdout[-100:] + done.stderr


if __name__ == "__main__":
    fuzz(Path(sys.argv[1]))
